# @summary Runs a Quorate member with autopilot and mutual TLS.
#
# @param package_source The Debian package: an absolute path, or a puppet:// or https:// URL.
# @param peers DNS names or IPv4 addresses of the members. One name may resolve to all of them.
# @param ca_cert The content of ca.crt from `quorate cert init`.
# @param member_cert The content of member.crt. It must cover `address` and every name in `peers`.
# @param member_key The content of member.key.
# @param address The DNS name or IPv4 address that clients and peers use for this member.
# @param cluster_size The number of voters. Further members are standbys.
# @param zone The failure domain of this member.
# @param settings Top-level keys to add or replace in /etc/quorate.yaml.
# @param restart_on_change Whether to restart a member that is older than its package or configuration.
# @param backup_url The URL for continuous backup.
# @param backup_retention How far back a restore from `backup_url` can go.
# @param backup_credentials Environment variables for the object store, such as AWS_SECRET_ACCESS_KEY.
# @param encryption_key The master key for encryption at rest, in hex or base64.
# @param encryption_old_key The previous master key, while the key is rotated.
# @param apply_content The content of a file for `quorate apply`. It needs `client_cert` and `client_key`.
# @param apply_secrets The content of the password files and certificates that `apply_content` names, by file name.
# @param apply_options Options for `quorate apply`, such as --prune.
# @param apply_wait_seconds How long to wait for a ready member before leaving `apply_content` to a later run.
# @param client_cert The content of client.crt, which is the user root.
# @param client_key The content of client.key.
class quorate (
  String[1]                       $package_source,
  Array[Quorate::Host, 1]         $peers,
  String[1]                       $ca_cert,
  String[1]                       $member_cert,
  Sensitive[String[1]]            $member_key,
  Quorate::Host                   $address            = $facts['networking']['fqdn'],
  Integer[1]                      $cluster_size       = 3,
  Optional[String[1]]             $zone               = undef,
  Hash[String[1], Data]           $settings           = {},
  Boolean                         $restart_on_change  = true,
  Optional[String[1]]             $backup_url         = undef,
  String[1]                       $backup_retention   = '168h',
  Optional[Quorate::Environment]  $backup_credentials = undef,
  Optional[Sensitive[String[1]]]  $encryption_key     = undef,
  Optional[Sensitive[String[1]]]  $encryption_old_key = undef,
  Optional[String[1]]             $apply_content      = undef,
  Optional[Quorate::Secret_files] $apply_secrets      = undef,
  Array[String[1]]                $apply_options      = [],
  Integer[1]                      $apply_wait_seconds = 30,
  Optional[String[1]]             $client_cert        = undef,
  Optional[Sensitive[String[1]]]  $client_key         = undef,
) {
  $certs = '/etc/quorate/certs'
  $key_file = '/etc/quorate/encryption.key'
  $old_key_file = '/etc/quorate/encryption-old.key'
  $tls = {
    'cert-file'        => "${certs}/member.crt",
    'key-file'         => "${certs}/member.key",
    'trusted-ca-file'  => "${certs}/ca.crt",
    'client-cert-auth' => true,
  }
  $defaults = {
    'zone'                        => $zone,
    'data-dir'                    => '/var/lib/quorate',
    'join'                        => $peers.map |$peer| { "https://${peer}:2380" },
    'cluster-size'                => $cluster_size,
    'auto-compaction-retention'   => '1h',
    'listen-client-urls'          => 'https://0.0.0.0:2379',
    'advertise-client-urls'       => "https://${address}:2379",
    'listen-peer-urls'            => 'https://0.0.0.0:2380',
    'initial-advertise-peer-urls' => "https://${address}:2380",
    'listen-metrics-urls'         => 'http://0.0.0.0:2381',
    'cors'                        => 'self',
    'host-whitelist'              => 'self',
    'backup-url'                  => $backup_url,
    'backup-retention'            => if $backup_url { $backup_retention },
    'encryption-key-file'         => if $encryption_key { $key_file },
    'encryption-old-key-file'     => if $encryption_old_key { $old_key_file },
    'client-transport-security'   => $tls,
    # Client certificates come from the same CA, and must not open the peer port.
    'peer-transport-security'     => $tls + { 'allowed-cn' => 'member' },
  }
  $config = ($defaults + $settings).filter |$_key, $value| { $value =~ NotUndef }

  file { '/var/cache/quorate.deb':
    ensure => file,
    source => $package_source,
    mode   => '0644',
  }

  # With dpkg, `latest` is the version of the source file.
  package { 'quorate':
    ensure   => latest,
    provider => dpkg,
    source   => '/var/cache/quorate.deb',
    require  => File['/var/cache/quorate.deb'],
  }

  # The member reloads these files without a restart.
  file {
    default:
      ensure  => file,
      owner   => 'root',
      group   => 'quorate',
      mode    => '0644',
      require => Package['quorate'],
      before  => File['/etc/quorate.yaml'],
      ;
    ['/etc/quorate', $certs]:
      ensure => directory,
      ;
    "${certs}/ca.crt":
      content => $ca_cert,
      ;
    "${certs}/member.crt":
      content => $member_cert,
      ;
    "${certs}/member.key":
      content => $member_key,
      mode    => '0640',
      backup  => false,
      ;
  }

  $keys = { $old_key_file => $encryption_old_key, $key_file => $encryption_key }
  $keys.filter |$_path, $key| { $key =~ NotUndef }.each |$path, $key| {
    file { $path:
      ensure  => file,
      owner   => 'root',
      group   => 'quorate',
      mode    => '0640',
      content => $key,
      backup  => false,
      before  => File['/etc/quorate.yaml'],
    }
  }

  # A file that is gone has no time, so the configuration's time tells needs-restart.sh of the change.
  unless $backup_credentials {
    exec { 'quorate note removed credentials':
      command => 'touch --no-create /etc/quorate.yaml',
      onlyif  => 'test -e /etc/quorate.env',
      path    => ['/usr/bin', '/bin'],
      before  => File['/etc/quorate.env'],
    }
  }

  file { '/etc/quorate.env':
    ensure  => if $backup_credentials { file } else { absent },
    owner   => 'root',
    group   => 'root',
    mode    => '0600',
    content => if $backup_credentials { Sensitive(template('quorate/quorate.env.erb')) },
    backup  => false,
    before  => File['/etc/quorate.yaml'],
  }

  file { '/etc/quorate.yaml':
    ensure       => file,
    owner        => 'root',
    group        => 'quorate',
    mode         => '0640',
    content      => template('quorate/quorate.yaml.erb'),
    validate_cmd => '/usr/bin/quorate config check %',
  }

  # A member is not ready until the cluster has formed. The run must not wait for that, because the other hosts may
  # come later, and a member that is waiting counts as running.
  service { 'quorate':
    ensure   => running,
    enable   => true,
    provider => systemd,
    start    => 'systemctl start --no-block quorate',
    restart  => 'systemctl restart --no-block quorate',
    status   => 'systemctl show --property=SubState --value quorate | grep -qxE "start|running"',
    require  => File['/etc/quorate.yaml'],
  }

  # Not a notification, which is lost if the run fails before it reaches the service.
  if $restart_on_change {
    exec { 'quorate restart':
      command  => 'systemctl restart --no-block quorate',
      onlyif   => file('quorate/needs-restart.sh'),
      provider => shell,
      path     => ['/usr/bin', '/bin'],
      require  => Service['quorate'],
      before   => if $apply_content { Exec['quorate apply'] },
    }
  }

  if $apply_content {
    contain quorate::apply
  }
}
