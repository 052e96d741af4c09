mock_provider "google" {
  mock_resource "google_compute_address" {
    defaults = { address = "10.77.0.1" }
  }
  mock_resource "google_service_account" {
    defaults = {
      email  = "quorate-member@example.iam.gserviceaccount.com"
      member = "serviceAccount:quorate-member@example.iam.gserviceaccount.com"
    }
  }
}

variables {
  package_url    = "https://packages.example/quorate.deb"
  package_sha256 = "0000000000000000000000000000000000000000000000000000000000000000"
  client_cidrs   = ["10.0.0.0/16"]
  backup_bucket  = "examplebackups"
  project        = "example"
  region         = "europe-west1"
  zones          = ["europe-west1-b", "europe-west1-c", "europe-west1-d"]
  subnetwork     = "private"
  ca_secret_id   = "projects/example/secrets/quorate-ca"
}

run "defaults" {
  assert {
    condition = (google_compute_region_instance_group_manager.members.target_size == 3 &&
    google_compute_region_instance_group_manager.members.distribution_policy_zones == toset(var.zones))
    error_message = "The group must keep three instances in three zones."
  }
  assert {
    condition = (google_compute_region_instance_group_manager.members.update_policy[0].type == "OPPORTUNISTIC" &&
    google_compute_region_instance_group_manager.members.update_policy[0].instance_redistribution_type == "NONE")
    error_message = "The group must not delete working instances."
  }
  assert {
    condition = (google_compute_region_instance_group_manager.members.instance_lifecycle_policy[0].default_action_on_failure == "DO_NOTHING" &&
    google_compute_instance_template.member.scheduling[0].automatic_restart)
    error_message = "A failed health check must not recreate instances, and a failed host must restart them."
  }
  assert {
    condition = (one(google_compute_region_instance_group_manager.members.stateful_disk).delete_rule == "NEVER" &&
    one(google_compute_region_instance_group_manager.members.stateful_disk).device_name == one(google_compute_instance_template.member.disk).device_name)
    error_message = "The disk must outlive its instance."
  }
  assert {
    condition = (google_compute_forwarding_rule.clients.load_balancing_scheme == "INTERNAL" &&
      one(google_compute_region_backend_service.clients.health_checks) == google_compute_health_check.ready.id &&
    google_compute_health_check.ready.http_health_check[0].request_path == "/readyz?scope=member")
    error_message = "The load balancer must be internal and use only ready members."
  }
  assert {
    condition     = length(google_compute_instance_template.member.network_interface[0].access_config) == 0
    error_message = "Instances must be private."
  }
  assert {
    condition     = toset(flatten([for rule in google_compute_firewall.ingress : one(rule.allow).ports])) == toset(["2379", "2381"])
    error_message = "Clients must reach neither the peer port nor SSH."
  }
  assert {
    condition     = google_storage_bucket.backups.location == "EUROPE-WEST1" && google_storage_bucket.backups.public_access_prevention == "enforced"
    error_message = "The bucket must be private and in the cluster's region."
  }
  assert {
    condition = (google_project_iam_custom_role.list_instances.permissions == toset(["compute.instances.list"]) &&
      google_secret_manager_secret_iam_member.read_ca.secret_id == "quorate-ca" &&
    google_storage_bucket_iam_member.write_backups.role == "roles/storage.objectCreator")
    error_message = "Members may only list instances, read the CA and write backups."
  }
  assert {
    condition = (length(google_storage_bucket.archive) + length(google_secret_manager_secret_iam_member.read_key) == 0 &&
    !strcontains(local.node_settings.SERVER_SETTINGS, "backup") && !strcontains(local.node_settings.SERVER_SETTINGS, "encryption"))
    error_message = "Continuous backup and encryption at rest must be off."
  }
}

run "options" {
  variables {
    cluster_size    = 5
    extra_members   = 4
    ssh_cidrs       = ["35.235.240.0/20"]
    disk_kms_key_id = "projects/example/locations/europe-west1/keyRings/ring/cryptoKeys/disks"
  }

  assert {
    condition     = google_compute_region_instance_group_manager.members.target_size == 9 && endswith(output.replace_command, "--size 9")
    error_message = "The size must apply to both the group and the replace command."
  }
  assert {
    condition     = google_compute_instance_template.member.disk[0].disk_encryption_key[0].kms_key_self_link == var.disk_kms_key_id
    error_message = "The disk must use the given key."
  }
  assert {
    condition     = google_compute_firewall.ingress["ssh"].source_ranges == toset(var.ssh_cidrs)
    error_message = "SSH must be open to ssh_cidrs."
  }
}

run "too_many_members" {
  command = plan

  variables {
    extra_members = 30
  }

  expect_failures = [var.extra_members]
}

run "continuous_backup_and_encryption" {
  variables {
    continuous_backup                = true
    continuous_backup_retention_days = 2
    encryption_key_secret_id         = "projects/example/secrets/quorate-key"
  }

  assert {
    condition = alltrue([
      for text in ["\"backup-url\":\"gs://examplebackups-archive\"", "\"backup-retention\":\"48h\"", "\"encryption-key-command\""] :
      strcontains(output.boot_script, text)
    ])
    error_message = "The settings must reach the boot script."
  }
  assert {
    condition = (google_storage_bucket_iam_member.archive[0].bucket == "examplebackups-archive" &&
    google_storage_bucket_iam_member.write_backups.role == "roles/storage.objectCreator")
    error_message = "Members may read and delete only in the archive."
  }
  assert {
    condition     = one(one(google_storage_bucket.archive[0].lifecycle_rule).action).type == "AbortIncompleteMultipartUpload"
    error_message = "The bucket must discard incomplete uploads, and never expire current objects."
  }
  assert {
    condition     = google_secret_manager_secret_iam_member.read_key[0].secret_id == "quorate-key"
    error_message = "Members must be able to read the key."
  }
}

run "refuses_to_replace_the_group" {
  command = plan

  variables {
    zones = ["europe-west1-a", "europe-west1-c", "europe-west1-d"]
  }

  expect_failures = [terraform_data.group_identity]
}

run "rejects_invalid_variables" {
  command = plan

  variables {
    zones           = ["europe-west1-b", "europe-west1-c", "us-east1-b"]
    server_settings = { join = "https://elsewhere.example:2380" }
  }

  expect_failures = [var.zones, var.server_settings]
}

# These variables are the same in every module.
run "rejects_invalid_shared_variables" {
  command = plan

  variables {
    name                        = "my_cluster"
    package_url                 = "quorate.deb"
    package_sha256              = "abc"
    client_cidrs                = ["10.0.0.0"]
    ssh_cidrs                   = ["::/0"]
    cluster_size                = 4
    initial_cluster_state       = "old"
    dead_member_timeout_seconds = 0
    disk_size_gb                = 1
    backup_interval_hours       = 5
    backup_retention_days       = 0
    dns_names                   = ["a,b"]
  }

  expect_failures = [
    var.name, var.package_url, var.package_sha256, var.client_cidrs, var.ssh_cidrs, var.cluster_size, var.initial_cluster_state,
    var.dead_member_timeout_seconds, var.disk_size_gb, var.backup_interval_hours, var.backup_retention_days, var.dns_names,
  ]
}
