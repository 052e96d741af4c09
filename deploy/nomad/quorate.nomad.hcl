variable "tarball" {
  description = "URL of the tarball from `cargo xtask dist`. Append ?checksum=sha256:DIGEST to verify it."
  type        = string

  validation {
    condition     = regex_replace(var.tarball, "^[^?]*/quorate-[^/?]+\\.tar\\.gz(\\?.*)?$", "") == ""
    error_message = "The tarball must be a URL whose file keeps its name, quorate-VERSION-linux-ARCH.tar.gz."
  }
}

variable "members" {
  description = "The number of voters. Each runs on its own node."
  type        = number
  default     = 3

  validation {
    condition     = contains([1, 3, 5, 7], var.members)
    error_message = "The number of members must be 1, 3, 5 or 7."
  }
}

variable "bootstrap" {
  description = "Allows empty members to form a new cluster. Set it for the first run only."
  type        = bool
  default     = false
}

variable "dead_member_timeout" {
  description = "How long a member must be down before a rescheduled one takes its vote."
  type        = string
  default     = "1m"
}

variable "backup_url" {
  description = "An s3://, gs:// or az:// URL for continuous backup. Empty turns it off."
  type        = string
  default     = ""

  validation {
    condition     = regex_replace(var.backup_url, "^(s3|gs|az)://[^/].*$", "") == ""
    error_message = "The backup URL must start with s3://, gs:// or az://."
  }
}

variable "backup_retention" {
  description = "How far back a restore can go."
  type        = string
  default     = "168h"
}

variable "encrypt" {
  description = "Encrypts data at rest with the item encryption_key of the Nomad variable nomad/jobs/quorate."
  type        = bool
  default     = false
}

variable "rotate_key" {
  description = "Also gives members the item encryption_old_key, while the key is rotated."
  type        = bool
  default     = false
}

locals {
  # The tarball's top directory has the name of the file.
  release = regex_replace(var.tarball, "^[^?]*/([^/?]+)\\.tar\\.gz(\\?.*)?$", "$1")

  backup_args = var.backup_url == "" ? [] : ["--backup-url=${var.backup_url}", "--backup-retention=${var.backup_retention}"]
  encryption_args = concat(
    var.encrypt ? ["--encryption-key-file=$${NOMAD_SECRETS_DIR}/encryption.key"] : [],
    var.rotate_key ? ["--encryption-old-key-file=$${NOMAD_SECRETS_DIR}/encryption-old.key"] : [],
  )

  # The file name of each item of nomad/jobs/quorate.
  secrets = merge(
    { ca = "ca.crt", cert = "member.crt", key = "member.key" },
    var.encrypt ? { encryption_key = "encryption.key" } : {},
    var.rotate_key ? { encryption_old_key = "encryption-old.key" } : {},
  )
}

job "quorate" {
  constraint {
    distinct_hosts = true
  }

  spread {
    attribute = "${node.datacenter}"
  }

  update {
    max_parallel      = 1
    healthy_deadline  = "15m"
    progress_deadline = "20m"
  }

  migrate {
    max_parallel     = 1
    healthy_deadline = "15m"
  }

  group "member" {
    count = var.members

    volume "data" {
      type   = "host"
      source = "quorate"
    }

    # Makes an update prefer the node that has the member's data.
    ephemeral_disk {
      sticky = true
    }

    network {
      port "client" {
        static = 2379
      }
      port "peer" {
        static = 2380
      }
      port "metrics" {
        static = 2381
      }
    }

    service {
      provider = "nomad"
      name     = "quorate"
      port     = "client"

      check {
        name     = "ready"
        type     = "http"
        port     = "metrics"
        path     = "/readyz?scope=member"
        interval = "5s"
        timeout  = "4s"
      }
    }

    # A group's services are registered before its tasks start, so members that start together find each other.
    service {
      provider = "nomad"
      name     = "quorate-peer"
      port     = "peer"
    }

    task "quorate" {
      driver       = "exec"
      user         = "nobody"
      kill_timeout = "30s"

      artifact {
        source = var.tarball
      }

      config {
        command = "local/${local.release}/bin/quorate"
        args = concat([
          "server",
          "--name=${node.unique.name}",
          "--zone=${node.datacenter}",
          "--data-dir=/var/lib/quorate/data",
          "--cluster-size=${var.members}",
          "--initial-cluster-state=${var.bootstrap ? "new" : "existing"}",
          "--dead-member-timeout=${var.dead_member_timeout}",
          "--listen-client-urls=https://${NOMAD_ADDR_client}",
          "--cors=self",
          "--host-whitelist=self",
          "--cert-file=${NOMAD_SECRETS_DIR}/member.crt",
          "--key-file=${NOMAD_SECRETS_DIR}/member.key",
          "--trusted-ca-file=${NOMAD_SECRETS_DIR}/ca.crt",
          "--client-cert-auth",
          "--listen-peer-urls=https://${NOMAD_ADDR_peer}",
          "--peer-cert-file=${NOMAD_SECRETS_DIR}/member.crt",
          "--peer-key-file=${NOMAD_SECRETS_DIR}/member.key",
          "--peer-trusted-ca-file=${NOMAD_SECRETS_DIR}/ca.crt",
          "--peer-cert-allowed-cn=member",
          "--listen-metrics-urls=http://${NOMAD_ADDR_metrics}",
          "--auto-compaction-retention=1h",
          "--drain-delay=5s",
          "--memory-mib=${NOMAD_MEMORY_LIMIT}",
        ], local.backup_args, local.encryption_args)
      }

      # --join is needed only at startup. Restarting on a change would stop all members at once.
      template {
        destination = "local/join.env"
        env         = true
        change_mode = "noop"
        data        = <<-EOT
          QUORATE_JOIN=https://{{ env "NOMAD_ADDR_peer" }}
          {{- range nomadService "quorate-peer" }},https://{{ .Address }}:{{ .Port }}{{ end }}
        EOT
      }

      # The object store's credentials. A member reads them when it starts.
      dynamic "template" {
        for_each = var.backup_url == "" ? [] : ["nomad/jobs/quorate/member"]

        content {
          destination = "secrets/backup.env"
          perms       = "0400"
          env         = true
          change_mode = "noop"
          data        = <<-EOT
            {{ if nomadVarExists "${template.value}" }}{{ with nomadVar "${template.value}" }}{{ range .Tuples }}
            {{ .K }}={{ .V | toUnescapedJSON }}
            {{ end }}{{ end }}{{ end }}
          EOT
        }
      }

      # Members reload changed certificates.
      dynamic "template" {
        for_each = local.secrets

        content {
          destination          = "secrets/${template.value}"
          perms                = "0400"
          uid                  = 65534
          change_mode          = "noop"
          error_on_missing_key = true
          data                 = "{{ with nomadVar \"nomad/jobs/quorate\" }}{{ .${template.key} }}{{ end }}"
        }
      }

      volume_mount {
        volume      = "data"
        destination = "/var/lib/quorate"
      }

      resources {
        cpu    = 500
        memory = 1024
      }
    }
  }
}
