# One member on loopback. The keys are the flags of `quorate server`.
# Check changes with `quorate config check /etc/quorate.yaml`.
name: default
data-dir: /var/lib/quorate
auto-compaction-retention: 1h

# Set up TLS and authentication before listening on other addresses.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380

# Reject requests from other web pages, and for host names that are not this member's.
cors: self
host-whitelist: self
# The web console, at /ui/ on the client URLs.
#enable-ui: true

# Read only at the first start. For a cluster, list every member.
initial-advertise-peer-urls: http://127.0.0.1:2380
initial-cluster: default=http://127.0.0.1:2380

# Continuous backup. Put the store's credentials in /etc/quorate.env. A file://
# directory must be outside /etc, /home, /root, /tmp, /usr and /var/tmp, which
# the unit hides or makes read-only.
#backup-url: s3://bucket/prefix
#backup-retention: 168h

# Encryption at rest. Keep a copy of the key elsewhere: restores need it too.
#encryption-key-file: /etc/quorate/encryption.key
