# The variables and the boot script common to all clouds. Each module links to this file and defines
# local.bucket_name, local.load_balancer, local.cloud_settings (the variables that its cloud.sh reads),
# local.archive_url, local.archive_environment (the variables that the server needs to reach that URL), local.group_id
# and local.group_identity (the variables whose change makes the provider delete the group and create another).

variable "name" {
  description = "Name of the cluster, and prefix of its resources."
  type        = string
  default     = "quorate"
  nullable    = false

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{1,18}[a-z0-9]$", var.name))
    error_message = "The name must have 3 to 20 lower-case letters, digits or hyphens, start with a letter and not end with a hyphen."
  }
}

variable "package_url" {
  description = "URL of the Debian package built by `cargo xtask dist`. Every new instance downloads it, so it must not expire."
  type        = string
  nullable    = false

  validation {
    condition     = can(regex("^https?://[^\\s]+$", var.package_url))
    error_message = "The package URL must start with https:// or http:// and contain no white space."
  }
}

variable "package_sha256" {
  description = "SHA-256 checksum of the package. An instance installs nothing else."
  type        = string
  nullable    = false

  validation {
    condition     = can(regex("^[0-9a-f]{64}$", var.package_sha256))
    error_message = "The checksum must be 64 lower-case hexadecimal digits, as printed by sha256sum."
  }
}

variable "client_cidrs" {
  description = "IPv4 ranges that may reach the client port (2379) and the metrics port (2381)."
  type        = set(string)
  nullable    = false

  validation {
    condition     = length(var.client_cidrs) > 0 && alltrue([for cidr in var.client_cidrs : can(cidrnetmask(cidr))])
    error_message = "Give at least one IPv4 range, such as 10.0.0.0/16."
  }
}

variable "ssh_cidrs" {
  description = "IPv4 ranges that may reach SSH. A restore needs a shell on one instance."
  type        = set(string)
  default     = []
  nullable    = false

  validation {
    condition     = alltrue([for cidr in var.ssh_cidrs : can(cidrnetmask(cidr))])
    error_message = "Each entry must be an IPv4 range, such as 10.0.0.0/16."
  }
}

variable "cluster_size" {
  description = "Number of voters, and of instances unless extra_members adds more."
  type        = number
  default     = 3
  nullable    = false

  validation {
    condition     = contains([3, 5], var.cluster_size)
    error_message = "The cluster size must be 3 or 5."
  }
}

variable "extra_members" {
  description = "Instances beyond cluster_size, which add capacity for named keyspaces. Drain and remove members before lowering it."
  type        = number
  default     = 0
  nullable    = false

  validation {
    condition     = contains(range(33), var.extra_members) && var.cluster_size + var.extra_members <= 32
    error_message = "The number must be whole and not negative, and a cluster has at most 32 members in all."
  }
}

variable "initial_cluster_state" {
  description = "Set to `existing` after the first apply. New instances then never form an empty cluster, even if all members are lost."
  type        = string
  default     = "new"
  nullable    = false

  validation {
    condition     = contains(["new", "existing"], var.initial_cluster_state)
    error_message = "The initial cluster state must be `new` or `existing`."
  }
}

variable "dead_member_timeout_seconds" {
  description = "How long a voter must be dead before a new instance takes its vote."
  type        = number
  default     = 60
  nullable    = false

  validation {
    condition     = contains(range(10, 601), var.dead_member_timeout_seconds)
    error_message = "The timeout must be a whole number from 10 to 600."
  }
}

variable "disk_size_gb" {
  description = "Size of each disk of a new instance. The boot disk holds one snapshot during a backup, and on Google Cloud the data too."
  type        = number
  default     = 64
  nullable    = false

  validation {
    condition     = var.disk_size_gb >= 30 && var.disk_size_gb <= 2000 && floor(var.disk_size_gb) == var.disk_size_gb
    error_message = "The disk size must be a whole number from 30 to 2000."
  }
}

variable "backup_bucket" {
  description = "Globally unique name of the bucket to create for backups. On Azure, this names a storage account."
  type        = string
  nullable    = false

  validation {
    condition     = can(regex(local.bucket_name.pattern, var.backup_bucket))
    error_message = "The name must have ${local.bucket_name.rule}."
  }
}

variable "backup_interval_hours" {
  description = "Hours between snapshots."
  type        = number
  default     = 1
  nullable    = false

  validation {
    condition     = contains([1, 2, 3, 4, 6, 8, 12, 24], var.backup_interval_hours)
    error_message = "The interval must be 1, 2, 3, 4, 6, 8, 12 or 24 hours."
  }
}

variable "backup_retention_days" {
  description = "Age at which the bucket deletes a snapshot."
  type        = number
  default     = 30
  nullable    = false

  validation {
    condition     = var.backup_retention_days >= 1 && floor(var.backup_retention_days) == var.backup_retention_days
    error_message = "The retention must be a whole number of days, at least 1."
  }
}

variable "backup_ignores_zones" {
  description = "Whether the snapshots also cover keyspaces that are limited to some zones. Their data then leaves those zones."
  type        = bool
  default     = false
  nullable    = false
}

variable "continuous_backup" {
  description = "Archives every write for point-in-time restore, in a bucket or container of its own."
  type        = bool
  default     = false
  nullable    = false

  validation {
    condition     = !var.continuous_backup || length(var.backup_bucket) <= 55
    error_message = "The archive's bucket appends -archive to backup_bucket, which can therefore have at most 55 characters."
  }
}

variable "continuous_backup_retention_days" {
  description = "How far back a point-in-time restore can go."
  type        = number
  default     = 7
  nullable    = false

  validation {
    condition     = var.continuous_backup_retention_days >= 1 && floor(var.continuous_backup_retention_days) == var.continuous_backup_retention_days
    error_message = "The retention must be a whole number of days, at least 1."
  }
}

variable "dns_names" {
  description = "Your own names for the load balancer, to add to the members' certificates."
  type        = set(string)
  default     = []
  nullable    = false

  validation {
    condition     = alltrue([for name in var.dns_names : can(regex("^[a-z0-9-]+(\\.[a-z0-9-]+)*$", name))])
    error_message = "Each entry must be a lower-case DNS name."
  }
}

variable "server_settings" {
  description = "Extra keys for /etc/quorate.yaml, such as { quota-backend-bytes = 8589934592 }. They appear in user data."
  type        = any
  default     = {}
  nullable    = false

  validation {
    condition     = try(length(setintersection(keys(var.server_settings), local.reserved_settings)) == 0, false)
    error_message = "The settings must be a map without the keys that the module sets: ${join(", ", local.reserved_settings)}."
  }
}

locals {
  instances     = var.cluster_size + var.extra_members
  max_instances = 32

  # Each instance keeps this name in /etc/hosts, with the address of every instance in the group.
  peers_name = "peers.${var.name}.internal"

  # The key and the certificate share a file, so that a renewal replaces both at once.
  tls = {
    cert-file        = "/etc/quorate/member.pem"
    key-file         = "/etc/quorate/member.pem"
    trusted-ca-file  = "/etc/quorate/ca.crt"
    client-cert-auth = true
  }

  fixed_settings = {
    data-dir                  = "/var/lib/quorate"
    listen-client-urls        = "https://0.0.0.0:2379"
    listen-peer-urls          = "https://0.0.0.0:2380"
    listen-metrics-urls       = "http://0.0.0.0:2381"
    join                      = "https://${local.peers_name}:2380"
    cluster-size              = var.cluster_size
    initial-cluster-state     = var.initial_cluster_state
    initial-cluster-token     = var.name
    dead-member-timeout       = "${var.dead_member_timeout_seconds}s"
    client-transport-security = local.tls
    peer-transport-security   = merge(local.tls, { allowed-cn = ["member"] })
  }
  reserved_settings = concat(keys(local.fixed_settings), ["name", "zone", "advertise-client-urls", "initial-advertise-peer-urls"])

  default_settings = {
    auto-compaction-retention = "1h"
    cors                      = "self"
    host-whitelist            = "self"
    # Longer than the two failed checks, 5 s apart, that take a member out of the load balancer.
    drain-delay = "15s"
  }

  backup_settings = !var.continuous_backup ? {} : {
    backup-url       = local.archive_url
    backup-retention = "${var.continuous_backup_retention_days * 24}h"
  }
  # A command instead of a file, so that the key is never on the disk that it protects.
  encryption_settings = local.cloud_settings.KEY_SECRET == "" ? {} : { encryption-key-command = "/usr/local/sbin/quorate-node key" }

  node_settings = merge(local.cloud_settings, {
    PACKAGE_URL     = var.package_url
    PACKAGE_SHA256  = var.package_sha256
    PEERS_NAME      = local.peers_name
    CLIENT_NAMES    = join(",", concat([local.load_balancer], sort(var.dns_names)))
    IGNORE_ZONES    = var.backup_ignores_zones ? "true" : ""
    SERVER_SETTINGS = jsonencode(merge(local.default_settings, var.server_settings, local.backup_settings, local.encryption_settings, local.fixed_settings))
    SERVER_ENV      = join("\n", [for key, value in local.archive_environment : "${key}=${value}"])
  })

  boot_script = templatefile("${path.module}/../shared/boot.sh.tftpl", {
    settings        = { for key, value in local.node_settings : key => "'${replace(value, "'", "'\\''")}'" }
    cloud_script    = chomp(file("${path.module}/cloud.sh"))
    node_script     = chomp(file("${path.module}/../shared/quorate-node.sh"))
    snapshot_script = chomp(file("${path.module}/../shared/cluster_snapshot.py"))
    backup_hours    = join(",", range(0, 24, var.backup_interval_hours))
  })
}

# Records the group's identity when the group is created, and fails any plan that changes it, because replacing the group
# deletes all members at once. Unlike prevent_destroy, this allows `tofu destroy`.
resource "terraform_data" "group_identity" {
  input      = { for key, value in local.group_identity : key => jsonencode(value) }
  depends_on = [local.group_id]

  lifecycle {
    ignore_changes = [input]

    postcondition {
      condition = alltrue([for key, value in self.input : value == jsonencode(local.group_identity[key])])
      error_message = join(" ", concat(
        ["This change would replace the group and delete every member at once."],
        [for key, value in self.input : "Set ${key} back to ${value}." if value != jsonencode(local.group_identity[key])],
        ["To change it, create a second cluster and restore a backup there."],
      ))
    }
  }
}

output "endpoint" {
  description = "Client URL of the internal load balancer."
  value       = "https://${local.load_balancer}:2379"
}

output "archive_url" {
  description = "Location of the continuous backup, for `quorate backup`. Empty if it is off."
  value       = var.continuous_backup ? local.archive_url : ""
}

output "boot_script" {
  description = "The script that configures a new instance. It holds no secrets."
  value       = local.boot_script
}
