# frozen_string_literal: true

# Required: the Debian package, as an https:// or file:// URL.
default['quorate']['package_url'] = nil
# The package's SHA-256 digest.
default['quorate']['package_checksum'] = nil
# Required: DNS names or IPv4 addresses of the members. One name may resolve to all of them.
default['quorate']['peers'] = []
# The DNS name or IPv4 address that clients and peers use for this member.
default['quorate']['address'] = node['fqdn']
# The number of voters. Further members are standbys.
default['quorate']['cluster_size'] = 3
# The failure domain of this member.
default['quorate']['zone'] = nil
# The URL for continuous backup, and how far back a restore can go.
default['quorate']['backup_url'] = nil
default['quorate']['backup_retention'] = '168h'
# An item of the encrypted data bag whose fields are environment variables for the object store.
default['quorate']['backup_credentials_item'] = nil
# An item of the encrypted data bag whose field `key` is the master key for encryption at rest, in hex or base64.
default['quorate']['encryption_key_item'] = nil
# The previous encryption_key_item, while the key is rotated.
default['quorate']['encryption_old_key_item'] = nil
# Top-level keys to add or replace in /etc/quorate.yaml.
default['quorate']['settings'] = {}
# Whether to restart a member that is older than its package or configuration.
default['quorate']['restart_on_change'] = true
# The encrypted data bag item that holds ca.crt, member.crt and member.key.
default['quorate']['tls_data_bag'] = 'quorate'
default['quorate']['tls_item'] = 'tls'
# The content of a file for `quorate apply`. It needs client.crt and client.key in tls_item.
default['quorate']['apply_content'] = nil
# An item of the encrypted data bag whose fields are the password files and certificates that apply_content names.
default['quorate']['apply_secrets_item'] = nil
# Options for `quorate apply`, such as --prune.
default['quorate']['apply_options'] = []
# How long to wait for a ready member before leaving apply_content to a later run.
default['quorate']['apply_wait_seconds'] = 30
