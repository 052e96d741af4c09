---
- name: Save every keyspace on the control node
  hosts: quorate
  become: true
  gather_facts: false
  tasks:
    - name: Back up the cluster
      ansible.builtin.import_role:
        name: quorate
        tasks_from: backup
