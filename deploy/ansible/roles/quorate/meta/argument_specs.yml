---
argument_specs:
  main:
    short_description: Install, configure and start a member, without waiting for the cluster
    options: &member
      quorate_package:
        description: The .deb or tarball on the control node.
        type: path
        required: true
      quorate_certs_dir:
        description: The directory on the control node that `quorate cert init` wrote.
        type: path
      quorate_group:
        description: The inventory group that holds the members of this cluster.
        type: str
      quorate_address:
        description: The DNS name or IPv4 address of a host, set in the inventory. Defaults to its inventory name.
        type: str
      quorate_cluster_size:
        description: The number of voters. Further hosts are standbys.
        type: int
      quorate_zone:
        description: The failure domain of a host.
        type: str
      quorate_backup_url:
        description: The URL for continuous backup. Empty turns it off.
        type: str
      quorate_backup_retention:
        description: How far back a restore from quorate_backup_url can go.
        type: str
      quorate_backup_credentials:
        description: Environment variables for the object store, such as AWS_SECRET_ACCESS_KEY.
        type: dict
        no_log: true
      quorate_encryption_key:
        description: The master key for encryption at rest, in hex or base64. Empty turns it off.
        type: str
        no_log: true
      quorate_encryption_old_key:
        description: The previous master key, for a rotation and for snapshots made before it.
        type: str
        no_log: true
      quorate_settings:
        description: Keys to add or override in /etc/quorate.yaml.
        type: dict
      quorate_health_options:
        description: Options for `quorate check health`, such as thresholds.
        type: list
        elements: str
      quorate_wait_seconds:
        description: How long to wait for a ready member or a healthy cluster.
        type: int

  upgrade:
    short_description: Upgrade one member of a healthy cluster
    options: *member

  apply:
    short_description: Bring keyspaces, users and roles to the state in a file
    options:
      quorate_apply_file:
        description: The file for `quorate apply`, on the control node. Empty applies nothing.
        type: str
      quorate_apply_secrets:
        description: The content of the password files and certificates that the file names, by file name.
        type: dict
        no_log: true
      quorate_apply_options:
        description: Options for `quorate apply`, such as --prune.
        type: list
        elements: str

  backup:
    short_description: Save every keyspace in a file on the control node
    options:
      quorate_backup_dir:
        description: The directory on the control node that receives the snapshot.
        type: path
      quorate_backup_host:
        description: The member to copy. Defaults to the first healthy one.
        type: str
      quorate_backup_ignores_zones:
        description: Whether to copy the keyspaces that are limited to some zones too.
        type: bool
      quorate_skip_keyspaces: &skip
        description: Named keyspaces to leave out.
        type: list
        elements: str
      quorate_staging_dir: &staging
        description: A directory on the hosts with space for three copies of the data.
        type: path

  restore:
    short_description: Replace the data of every member with a snapshot
    options:
      <<: *member
      quorate_snapshot:
        description: A file from backup.yml or `quorate snapshot save`, on the control node.
        type: path
        required: true
      quorate_skip_keyspaces: *skip
      quorate_staging_dir: *staging
