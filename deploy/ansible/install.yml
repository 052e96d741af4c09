---
- name: Install and start every member
  hosts: quorate
  become: true
  gather_facts: false
  roles:
    - quorate

# A separate play, because no member of a new cluster is ready until all of them have started.
- name: Wait for the members
  hosts: quorate
  become: true
  gather_facts: false
  tasks:
    - name: Wait for the member
      ansible.builtin.import_role:
        name: quorate
        tasks_from: wait

- name: Restart changed members, one at a time
  hosts: quorate
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Restart the member if it changed
      ansible.builtin.import_role:
        name: quorate
        tasks_from: restart

- name: Apply quorate_apply_file, if it is set
  ansible.builtin.import_playbook: apply.yml
