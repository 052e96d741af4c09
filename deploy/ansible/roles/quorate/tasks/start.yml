---
- name: Enable the service
  ansible.builtin.systemd:
    name: quorate
    enabled: true
    daemon_reload: true
  register: quorate_unit

# A member that is not serving takes its changes at once. The others wait for restart.yml.
- name: Find out whether a member that is not serving needs a restart
  ansible.builtin.include_tasks: compare.yml
  when: quorate_unit.status.ActiveState == 'activating'

# Without no_block, the first member would wait for members that Ansible has not started yet.
- name: Start the service
  ansible.builtin.systemd:
    name: quorate
    state: "{{ 'restarted' if quorate_unit.status.ActiveState == 'activating' and quorate_comparison.rc == 0 else 'started' }}"
    no_block: true
