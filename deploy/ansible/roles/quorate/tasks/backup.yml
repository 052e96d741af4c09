---
- name: Find the members that are up to date
  ansible.builtin.command:
    argv: "{{ quorate_cli + ['endpoint', 'health'] }}"
  register: quorate_probe
  changed_when: false
  failed_when: false

- name: Choose a member
  ansible.builtin.set_fact:
    quorate_source: "{{ quorate_backup_host | default(healthy | first | default('')) }}"
    quorate_backup_name: "{{ quorate_group }}-{{ now(true, '%Y%m%dT%H%M%SZ') }}"
  vars:
    healthy: >-
      {{ ansible_play_hosts | map('extract', hostvars) | selectattr('quorate_probe.rc', 'eq', 0)
         | map(attribute='inventory_hostname') | list }}

- name: Require a member to copy
  ansible.builtin.assert:
    that: quorate_source in ansible_play_hosts
    fail_msg: No healthy member to copy. To copy one that may be out of date, set quorate_backup_host to a reachable member.
    quiet: true

- name: Copy a snapshot
  when: inventory_hostname == quorate_source
  block:
    # The login user owns the snapshot, because `fetch` with `become` reads the whole file into memory.
    - name: Create a staging directory
      ansible.builtin.tempfile:
        path: "{{ quorate_staging_dir }}"
        prefix: quorate-backup.
        state: directory
      vars:
        ansible_become: false
      register: quorate_staging

    - name: Upload the script
      ansible.builtin.copy:
        src: cluster_snapshot.py
        dest: "{{ quorate_staging.path }}/"
        mode: "0600"

    - name: Find the keyspaces that need a certificate of their own
      ansible.builtin.command:
        argv: "{{ quorate_snapshot_script + ['locked'] + quorate_snapshot_options }}"
      environment: "{{ quorate_cli_environment }}"
      register: quorate_locked
      changed_when: false

    # Without a certificate, that keyspace fails the run, but only after the others are saved.
    - name: Issue the missing certificates on the control node
      ansible.builtin.command:
        argv: [quorate, cert, client, "root@{{ item }}", "--dir={{ quorate_certs_dir }}"]
        creates: "{{ quorate_certs_dir }}/root@{{ item }}.crt"
      loop: "{{ quorate_locked.stdout_lines }}"
      delegate_to: localhost
      vars:
        ansible_become: false
      register: quorate_issued
      ignore_errors: true

    - name: Lend the certificates to the member
      ansible.builtin.copy:
        src: "{{ quorate_certs_dir }}/root@{{ item.0 }}.{{ item.1 }}"
        dest: "{{ quorate_staging.path }}/"
        mode: "0600"
      diff: false
      loop: "{{ quorate_issued.results | reject('failed') | map(attribute='item') | product(['crt', 'key']) | list }}"

    - name: Save and verify a snapshot of each keyspace
      ansible.builtin.command:
        argv: "{{ quorate_snapshot_script + command + zones + quorate_snapshot_options }}"
      vars:
        command: [save, "{{ quorate_staging.path }}/{{ quorate_backup_name }}", "--certs={{ quorate_staging.path }}"]
        zones: "{{ ['--ignore-zones'] if quorate_backup_ignores_zones | bool else [] }}"
      environment: "{{ quorate_cli_environment }}"
      register: quorate_saved
      changed_when: true
      failed_when: not quorate_saved.stdout

    - name: Name the file on the control node
      ansible.builtin.set_fact:
        quorate_backup_file: "{{ quorate_backup_dir }}/{{ quorate_saved.stdout | basename }}"

    - name: Give the snapshot to the login user
      ansible.builtin.file:
        path: "{{ quorate_saved.stdout }}"
        owner: "{{ quorate_staging.uid }}"
        mode: "0600"

    - name: Create a private directory on the control node
      ansible.builtin.file:
        path: "{{ quorate_backup_dir }}"
        state: directory
        mode: "0700"
      delegate_to: localhost
      vars:
        ansible_become: false

    - name: Download the snapshot
      ansible.builtin.fetch:
        src: "{{ quorate_saved.stdout }}"
        dest: "{{ quorate_backup_file }}"
        flat: true
      vars:
        ansible_become: false

    - name: Report the file
      ansible.builtin.debug:
        msg: "{{ ['Saved ' ~ quorate_backup_file] + quorate_saved.stderr_lines }}"

    - name: Require every keyspace
      ansible.builtin.assert:
        that: quorate_saved.rc == 0
        fail_msg: "{{ quorate_backup_file }} is incomplete. See Backup and restore in the README. {{ quorate_saved.stderr }}"
        quiet: true

  always:
    - name: Remove the staging directory
      ansible.builtin.file:
        path: "{{ quorate_staging.path }}"
        state: absent
      when: quorate_staging.path is defined
