---
- name: Replace the cluster's data with a snapshot
  hosts: quorate
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Restore the cluster
      ansible.builtin.import_role:
        name: quorate
        tasks_from: restore
