---
- name: Upgrade the members, one at a time
  hosts: quorate
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade the member
      ansible.builtin.import_role:
        name: quorate
        tasks_from: upgrade
