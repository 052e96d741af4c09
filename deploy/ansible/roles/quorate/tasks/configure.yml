---
- name: Create the certificate directory
  ansible.builtin.file:
    path: "{{ quorate_tls_dir }}"
    state: directory
    mode: "0755"

# The member reloads these files without a restart. The CA's key stays on the control node.
- name: Copy the certificates
  ansible.builtin.copy:
    src: "{{ quorate_certs_dir }}/{{ item.file }}"
    dest: "{{ quorate_tls_dir }}/{{ item.file }}"
    owner: root
    group: quorate
    mode: "{{ item.mode }}"
  diff: false
  loop:
    - {file: ca.crt, mode: "0644"}
    - {file: member.crt, mode: "0644"}
    - {file: member.key, mode: "0640"}
    - {file: client.crt, mode: "0644"}
    - {file: client.key, mode: "0600"}

# The old key goes first, so that the one in use is always on the host.
- name: Write the encryption keys
  ansible.builtin.copy:
    content: "{{ item.content }}"
    dest: "{{ quorate_key_files[item.flag] }}"
    owner: root
    group: quorate
    mode: "0640"
  no_log: true
  loop:
    - {flag: encryption-old-key-file, content: "{{ quorate_encryption_old_key }}"}
    - {flag: encryption-key-file, content: "{{ quorate_encryption_key }}"}
  when: item.flag in quorate_key_files

- name: Write the backup credentials
  ansible.builtin.template:
    src: quorate.env.j2
    dest: /etc/quorate.env
    owner: root
    group: root
    mode: "0600"
  no_log: true
  when: quorate_backup_credentials | length > 0

# A file that is gone has no time, so the configuration's time tells needs-restart.sh of the change.
- name: Remove unused backup credentials
  ansible.builtin.shell:
    cmd: touch --no-create /etc/quorate.yaml && rm /etc/quorate.env
    removes: /etc/quorate.env
  when: quorate_backup_credentials | length == 0

- name: Write the configuration
  ansible.builtin.template:
    src: quorate.yaml.j2
    dest: /etc/quorate.yaml
    owner: root
    group: quorate
    mode: "0640"
    validate: "{{ quorate_binary }} config check %s"
