---
quorate_is_deb: "{{ quorate_package | default('.deb') is search('[.]deb$') }}"
quorate_binary: "{{ '/usr' if quorate_is_deb else '/usr/local' }}/bin/quorate"
quorate_data_dir: /var/lib/quorate
quorate_tls_dir: /etc/quorate/certs

quorate_members: "{{ groups[quorate_group] }}"
quorate_host: "{{ quorate_address | default(inventory_hostname) }}"
quorate_peer_urls: >-
  {%- set urls = {} -%}
  {%- for host in quorate_members -%}
  {%- set _ = urls.update({host: 'https://' ~ hostvars[host].quorate_address | default(host) ~ ':2380'}) -%}
  {%- endfor -%}
  {{ urls }}

quorate_cli:
  - "{{ quorate_binary }}"
  - --endpoints=https://{{ quorate_host }}:2379
  - --cacert={{ quorate_tls_dir }}/ca.crt
  - --cert={{ quorate_tls_dir }}/client.crt
  - --key={{ quorate_tls_dir }}/client.key

# cluster_snapshot.py takes the same from its environment.
quorate_cli_environment:
  QUORATE_ENDPOINTS: https://{{ quorate_host }}:2379
  QUORATE_CACERT: "{{ quorate_tls_dir }}/ca.crt"
  QUORATE_CERT: "{{ quorate_tls_dir }}/client.crt"
  QUORATE_KEY: "{{ quorate_tls_dir }}/client.key"
quorate_snapshot_script: [python3, "{{ quorate_staging.path }}/cluster_snapshot.py"]
quorate_snapshot_options: >-
  {{ ['--quorate=' ~ quorate_binary] + quorate_key_options
     + quorate_skip_keyspaces | map('regex_replace', '^', '--skip-keyspace=') | list }}

quorate_tls:
  cert-file: "{{ quorate_tls_dir }}/member.crt"
  key-file: "{{ quorate_tls_dir }}/member.key"
  trusted-ca-file: "{{ quorate_tls_dir }}/ca.crt"
  client-cert-auth: true

quorate_config:
  name: "{{ inventory_hostname }}"
  zone: "{{ quorate_zone }}"
  data-dir: "{{ quorate_data_dir }}"
  join: "{{ quorate_peer_urls.values() | sort }}"
  cluster-size: "{{ quorate_cluster_size }}"
  auto-compaction-retention: 1h
  listen-client-urls: https://0.0.0.0:2379
  advertise-client-urls: https://{{ quorate_host }}:2379
  listen-peer-urls: https://0.0.0.0:2380
  initial-advertise-peer-urls: https://{{ quorate_host }}:2380
  listen-metrics-urls: http://0.0.0.0:2381
  cors: self
  host-whitelist: self
  client-transport-security: "{{ quorate_tls }}"
  # Client certificates come from the same CA, and must not open the peer port.
  peer-transport-security: "{{ quorate_tls | combine({'allowed-cn': 'member'}) }}"

quorate_backup_config:
  backup-url: "{{ quorate_backup_url }}"
  backup-retention: "{{ quorate_backup_retention }}"

# The path of each key that is set, by the name of its flag.
quorate_key_files: >-
  {{ ({'encryption-key-file': '/etc/quorate/encryption.key'} if quorate_encryption_key else {})
     | combine({'encryption-old-key-file': '/etc/quorate/encryption-old.key'} if quorate_encryption_old_key else {}) }}
quorate_key_options: "{{ quorate_key_files.items() | map('join', '=') | map('regex_replace', '^', '--') | list }}"
