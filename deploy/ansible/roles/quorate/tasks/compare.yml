---
- name: Compare the running member with its files
  ansible.builtin.command:
    cmd: sh
    stdin: "{{ lookup('file', 'needs-restart.sh') }}"
  register: quorate_comparison
  changed_when: false
  failed_when: quorate_comparison.rc not in [0, 1]
  check_mode: false
