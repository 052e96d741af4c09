# frozen_string_literal: true

require 'json'
require 'yaml'

module Quorate
  # Builds /etc/quorate.yaml from the node's `quorate` attributes, and /etc/quorate.env from a data bag item.
  module Config
    HEADER = '# Managed by Chef.'
    CERTS = '/etc/quorate/certs'
    KEY_FILE = '/etc/quorate/encryption.key'
    OLD_KEY_FILE = '/etc/quorate/encryption-old.key'
    HOST = /\A[A-Za-z0-9][A-Za-z0-9._-]*\z/.freeze
    TLS = {
      'cert-file' => "#{CERTS}/member.crt",
      'key-file' => "#{CERTS}/member.key",
      'trusted-ca-file' => "#{CERTS}/ca.crt",
      'client-cert-auth' => true
    }.freeze
    DEFAULTS = {
      'data-dir' => '/var/lib/quorate',
      'auto-compaction-retention' => '1h',
      'listen-client-urls' => 'https://0.0.0.0:2379',
      'listen-peer-urls' => 'https://0.0.0.0:2380',
      'listen-metrics-urls' => 'http://0.0.0.0:2381',
      'cors' => 'self',
      'host-whitelist' => 'self',
      'client-transport-security' => TLS,
      # Client certificates come from the same CA, and must not open the peer port.
      'peer-transport-security' => TLS.merge('allowed-cn' => 'member')
    }.freeze

    # @param attributes [Hash] node['quorate']
    # @return [String] the content of the file
    # @raise [ArgumentError] if `peers` or `address` is missing or malformed
    def self.render(attributes)
      config = DEFAULTS.merge(membership(attributes), protection(attributes), attributes['settings']).compact
      # The round trip turns Chef's attribute classes into plain ones, which YAML writes without Ruby tags.
      "#{HEADER}\n#{JSON.parse(JSON.generate(config)).to_yaml}"
    end

    # @param item [#to_hash] a data bag item; its fields in upper case are the variables
    # @return [String] the content of a systemd environment file
    def self.environment(item)
      variables = item.to_hash.select { |name, _| /\A[A-Z][A-Z0-9_]*\z/.match?(name) }
      "#{HEADER}\n#{variables.sort.map { |name, value| "#{name}=#{JSON.generate(value.to_s)}\n" }.join}"
    end

    def self.protection(attributes)
      {
        'backup-url' => attributes['backup_url'],
        'backup-retention' => attributes['backup_url'] && attributes['backup_retention'],
        'encryption-key-file' => attributes['encryption_key_item'] && KEY_FILE,
        'encryption-old-key-file' => attributes['encryption_old_key_item'] && OLD_KEY_FILE
      }
    end

    def self.membership(attributes)
      peers = Array(attributes['peers'])
      raise ArgumentError, "node['quorate']['peers'] must list the members" if peers.empty?

      {
        'join' => peers.map { |peer| url('peers', peer, 2380) },
        'advertise-client-urls' => url('address', attributes['address'], 2379),
        'initial-advertise-peer-urls' => url('address', attributes['address'], 2380),
        'cluster-size' => attributes['cluster_size'],
        'zone' => attributes['zone']
      }
    end

    def self.url(attribute, host, port)
      return "https://#{host}:#{port}" if HOST.match?(host.to_s)

      raise ArgumentError, "node['quorate']['#{attribute}']: #{host.inspect} is not a DNS name or IPv4 address"
    end

    private_class_method :membership, :protection, :url
  end
end
