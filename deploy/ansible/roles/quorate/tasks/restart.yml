---
- name: Find out whether the member needs a restart
  ansible.builtin.import_tasks: compare.yml

- name: Restart the member
  when: quorate_comparison.rc == 0
  block:
    - name: Check that the cluster can spare the member
      ansible.builtin.import_tasks: health.yml

    - name: Stop the service
      ansible.builtin.systemd:
        name: quorate
        state: stopped

    - name: Start the member
      ansible.builtin.import_tasks: start.yml

    - name: Wait for the member
      ansible.builtin.import_tasks: wait.yml

    - name: Check that the member has caught up
      ansible.builtin.import_tasks: health.yml
