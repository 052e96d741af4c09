---
- name: Wait until the whole cluster is healthy
  ansible.builtin.command:
    argv: "{{ quorate_cli + ['check', 'health', '--cluster', '-w', 'json'] + quorate_health_options }}"
  register: quorate_health
  until: quorate_is_healthy | bool
  failed_when: not (quorate_is_healthy | bool)
  vars:
    # A limit that is nearly reached does not make a restart unsafe, and the restart may be what raises it.
    quorate_is_healthy: >-
      {{ quorate_health.rc == 0 or (quorate_health.rc == 1 and
         (quorate_health.stdout | default('{}', true) | from_json).findings | default([{'severity': '', 'check': ''}])
         | rejectattr('severity', 'eq', 'OK') | rejectattr('check', 'in', ['limit', 'memory']) | list | length == 0) }}
  retries: "{{ quorate_wait_seconds | int // 2 }}"
  delay: 2
  changed_when: false
  check_mode: false
