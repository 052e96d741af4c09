---
# meta/argument_specs.yml describes these variables.
quorate_certs_dir: "{{ playbook_dir }}/certs"
quorate_group: quorate
quorate_cluster_size: 3
quorate_zone: ""
quorate_backup_url: ""
quorate_backup_retention: 168h
quorate_backup_credentials: {}
quorate_encryption_key: ""
quorate_encryption_old_key: ""
quorate_settings: {}
quorate_apply_file: ""
quorate_apply_secrets: {}
quorate_apply_options: []
quorate_health_options: []
quorate_wait_seconds: 300
quorate_backup_dir: "{{ playbook_dir }}/backups"
quorate_backup_ignores_zones: false
quorate_skip_keyspaces: []
quorate_staging_dir: /var/tmp
