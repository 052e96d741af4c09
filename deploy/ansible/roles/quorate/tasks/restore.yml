---
- name: Require every member
  ansible.builtin.assert:
    that: ansible_play_batch | sort == quorate_members | sort
    fail_msg: A restore must include every host of the group {{ quorate_group }}. Remove lost hosts from the inventory.
    quiet: true

- name: Install Quorate
  ansible.builtin.import_tasks: install.yml

- name: Configure the member
  ansible.builtin.import_tasks: configure.yml

- name: Create a staging directory
  ansible.builtin.tempfile:
    path: "{{ quorate_staging_dir }}"
    prefix: quorate-restore.
    state: directory
  register: quorate_staging

- name: Replace the data
  block:
    - name: Upload the snapshot
      ansible.builtin.copy:
        src: "{{ quorate_snapshot }}"
        dest: "{{ quorate_staging.path }}/backup"
        mode: "0600"
      diff: false

    - name: Upload the script
      ansible.builtin.copy:
        src: cluster_snapshot.py
        dest: "{{ quorate_staging.path }}/"
        mode: "0600"

    # From the disks, because the members may be down. The first line of a replica's marker is its keyspace.
    - name: Find the keyspaces that the restore would replace
      ansible.builtin.shell: for marker in {{ quorate_data_dir }}/keyspaces/*.replica; do [ ! -e "$marker" ] || awk NR==1 "$marker"; done
      register: quorate_stored
      changed_when: false

    - name: Require a snapshot of every keyspace that is not in quorate_skip_keyspaces
      ansible.builtin.command:
        argv: "{{ quorate_snapshot_script + command + quorate_snapshot_options + ['--existing'] + existing }}"
      vars:
        command: [unpack, "{{ quorate_staging.path }}/backup", "{{ quorate_staging.path }}/snapshot.db"]
        existing: "{{ quorate_members | map('extract', hostvars, ['quorate_stored', 'stdout_lines']) | flatten | select | unique | list }}"
      register: quorate_unpacked
      changed_when: true

    # The random token gives the cluster a new ID.
    - name: Restore the snapshot into the staging directory
      ansible.builtin.command:
        argv: "{{ command + quorate_unpacked.stdout_lines + quorate_key_options }}"
      vars:
        command:
          - "{{ quorate_binary }}"
          - snapshot
          - restore
          - "{{ quorate_staging.path }}/snapshot.db"
          - --data-dir={{ quorate_staging.path }}/data
          - --storage-engine={{ quorate_settings['storage-engine'] | default('redb') }}
          - --name={{ inventory_hostname }}
          - --initial-advertise-peer-urls={{ quorate_peer_urls[inventory_hostname] }}
          - --initial-cluster={{ quorate_peer_urls.items() | map('join', '=') | join(',') }}
          - --initial-cluster-token={{ hostvars[quorate_members[0]].quorate_staging.path | basename }}
      changed_when: true

    - name: Give the restored data to the service user
      ansible.builtin.file:
        path: "{{ quorate_staging.path }}/data"
        owner: quorate
        group: quorate
        recurse: true
      register: quorate_staged

    # Holds even where any_errors_fatal is off, or lets the other hosts finish the block.
    - name: Require the restored data on every host before stopping any member
      ansible.builtin.assert:
        that: hostvars[item].quorate_staged is defined and hostvars[item].quorate_staged is succeeded
        fail_msg: "{{ item }} could not unpack the snapshot. No member was stopped."
        quiet: true
      loop: "{{ quorate_members }}"

    - name: Stop the service
      ansible.builtin.systemd:
        name: quorate
        state: stopped
        daemon_reload: true

    - name: Create the data directory
      ansible.builtin.file:
        path: "{{ quorate_data_dir }}"
        state: directory
        owner: quorate
        group: quorate
        mode: "0700"

    # At its next start the member installs the new member/ and moves its previous data to replaced-ID/.
    - name: Remove the old member directory
      ansible.builtin.file:
        path: "{{ quorate_data_dir }}/member"
        state: absent

    - name: Move the restored member directory into place
      ansible.builtin.command:
        argv: [mv, "{{ quorate_staging.path }}/data/member", "{{ quorate_data_dir }}/member"]
        creates: "{{ quorate_data_dir }}/member"

    - name: Start the member
      ansible.builtin.import_tasks: start.yml

    - name: Wait for the member
      ansible.builtin.import_tasks: wait.yml

    - name: Restore the named keyspaces
      ansible.builtin.command:
        argv: "{{ quorate_snapshot_script + command + quorate_snapshot_options }}"
      vars:
        command:
          - restore
          - "{{ quorate_staging.path }}/backup"
          - --scratch={{ quorate_staging.path }}
          - --members={{ quorate_members | length }}
          - --wait-seconds={{ quorate_wait_seconds }}
      environment: "{{ quorate_cli_environment }}"
      when: inventory_hostname == quorate_members[0]
      changed_when: true

  always:
    - name: Remove the staging directory
      ansible.builtin.file:
        path: "{{ quorate_staging.path }}"
        state: absent
