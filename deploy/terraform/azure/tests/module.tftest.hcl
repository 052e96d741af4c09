# The provider validates the form of every ID, so each needs a default.
mock_provider "azurerm" {
  mock_resource "azurerm_resource_group" {
    defaults = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate" }
  }
  mock_resource "azurerm_lb_backend_address_pool" {
    defaults = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Network/loadBalancers/quorate/backendAddressPools/members" }
  }
  mock_resource "azurerm_lb_probe" {
    defaults = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Network/loadBalancers/quorate/probes/ready" }
  }
  mock_resource "azurerm_application_security_group" {
    defaults = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Network/applicationSecurityGroups/quorate" }
  }
  mock_resource "azurerm_network_security_group" {
    defaults = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Network/networkSecurityGroups/quorate" }
  }
  mock_resource "azurerm_linux_virtual_machine_scale_set" {
    defaults = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Compute/virtualMachineScaleSets/quorate" }
  }
  mock_resource "azurerm_storage_container" {
    defaults = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Storage/storageAccounts/examplebackups/blobServices/default/containers/backups" }
  }
  override_resource {
    target = azurerm_storage_container.archive
    values = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Storage/storageAccounts/examplebackups/blobServices/default/containers/archive" }
  }
  mock_resource "azurerm_lb" {
    defaults = {
      id                 = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Network/loadBalancers/quorate"
      private_ip_address = "10.77.0.1"
    }
  }
  mock_resource "azurerm_storage_account" {
    defaults = {
      id                    = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.Storage/storageAccounts/examplebackups"
      primary_blob_endpoint = "https://blob.example/"
    }
  }
  mock_resource "azurerm_user_assigned_identity" {
    defaults = {
      id           = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/quorate/providers/Microsoft.ManagedIdentity/userAssignedIdentities/quorate"
      client_id    = "11111111-1111-1111-1111-111111111111"
      principal_id = "22222222-2222-2222-2222-222222222222"
    }
  }
  mock_data "azurerm_key_vault" {
    defaults = {
      id        = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/shared/providers/Microsoft.KeyVault/vaults/example"
      vault_uri = "https://vault.example/"
    }
  }
}

variables {
  package_url     = "https://packages.example/quorate.deb"
  package_sha256  = "0000000000000000000000000000000000000000000000000000000000000000"
  client_cidrs    = ["10.0.0.0/16"]
  backup_bucket   = "examplebackups"
  subscription_id = "00000000-0000-0000-0000-000000000000"
  location        = "westeurope"
  subnet_id       = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/shared/providers/Microsoft.Network/virtualNetworks/main/subnets/private"
  ca_secret       = { resource_group = "shared", vault = "example", name = "quorate-ca" }
  ssh_public_key  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
}

run "defaults" {
  assert {
    condition = (azurerm_linux_virtual_machine_scale_set.members.zones == toset(["1", "2", "3"]) &&
    azurerm_linux_virtual_machine_scale_set.members.instances == 3 && azurerm_monitor_autoscale_setting.members.profile[0].capacity[0].minimum == 3)
    error_message = "The scale set must keep three instances in three zones."
  }
  assert {
    condition     = azurerm_linux_virtual_machine_scale_set.members.upgrade_mode == "Manual" && !azurerm_linux_virtual_machine_scale_set.members.overprovision
    error_message = "The scale set must not delete working instances."
  }
  assert {
    condition     = azurerm_monitor_autoscale_setting.members.profile[0].capacity[0].maximum == 32 && length(azurerm_monitor_autoscale_setting.members.profile[0].rule) == 0
    error_message = "Autoscale must never scale in."
  }
  assert {
    condition = (length(azurerm_linux_virtual_machine_scale_set.members.data_disk) == 0 &&
    !anytrue([for action in azurerm_role_definition.attach_disks.permissions[0].actions : endswith(action, "/delete")]))
    error_message = "Neither the scale set nor a member may delete a data disk."
  }
  assert {
    condition = (jsondecode(one(azurerm_linux_virtual_machine_scale_set.members.extension).settings).requestPath == "/livez" &&
    azurerm_linux_virtual_machine_scale_set.members.automatic_instance_repair[0].action == "Restart")
    error_message = "Repairs must ignore quorum and keep the disk."
  }
  assert {
    condition     = azurerm_lb.clients.frontend_ip_configuration[0].subnet_id == var.subnet_id && azurerm_lb_probe.ready.request_path == "/readyz?scope=member"
    error_message = "The load balancer must be internal and use only ready members."
  }
  assert {
    condition     = azurerm_linux_virtual_machine_scale_set.members.encryption_at_host_enabled
    error_message = "The disks must be encrypted."
  }
  assert {
    condition     = toset([for rule in azurerm_network_security_group.members.security_rule : "${rule.access} ${rule.name}"]) == toset(["Allow members", "Allow probes", "Allow clients", "Deny deny"]) && !contains(local.ingress.clients.ports, "2380")
    error_message = "Clients must reach neither the peer port nor SSH."
  }
  assert {
    condition = (azurerm_storage_account.backups.location == azurerm_linux_virtual_machine_scale_set.members.location &&
    !azurerm_storage_account.backups.shared_access_key_enabled && !azurerm_storage_account.backups.allow_nested_items_to_be_public)
    error_message = "The storage account must be private and in the cluster's region."
  }
  assert {
    condition = (endswith(azurerm_role_assignment.read_ca.scope, "/vaults/example/secrets/quorate-ca") &&
      endswith(one(azurerm_role_definition.list_instances.permissions[0].actions), "/networkInterfaces/read") &&
      endswith(one(azurerm_role_definition.write_backups.permissions[0].data_actions), "/blobs/write") &&
    endswith(azurerm_role_assignment.write_backups.scope, "/containers/backups"))
    error_message = "Members may only list instances, read the CA and write backups."
  }
  assert {
    condition     = local.cloud_settings.SCALE_SET == azurerm_linux_virtual_machine_scale_set.members.id
    error_message = "Members must list their own scale set."
  }
  assert {
    condition = (length(azurerm_role_assignment.archive) + length(azurerm_role_assignment.read_key) == 0 &&
    !strcontains(local.node_settings.SERVER_SETTINGS, "backup") && !strcontains(local.node_settings.SERVER_SETTINGS, "encryption"))
    error_message = "Continuous backup and encryption at rest must be off."
  }
}

run "options" {
  variables {
    cluster_size  = 5
    extra_members = 4
    ssh_cidrs     = ["10.1.0.0/24"]
  }

  assert {
    condition     = azurerm_linux_virtual_machine_scale_set.members.instances == 3 && azurerm_monitor_autoscale_setting.members.profile[0].capacity[0].minimum == 9
    error_message = "A new size must change only the autoscale setting's minimum."
  }
  assert {
    condition     = one([for rule in azurerm_network_security_group.members.security_rule : rule.source_address_prefixes if rule.name == "ssh"]) == toset(var.ssh_cidrs)
    error_message = "SSH must be open to ssh_cidrs."
  }
}

run "continuous_backup_and_encryption" {
  variables {
    continuous_backup                = true
    continuous_backup_retention_days = 2
    encryption_key_secret_name       = "quorate-key"
  }

  assert {
    condition = alltrue([
      for text in ["\"backup-url\":\"az://archive\"", "\"backup-retention\":\"48h\"", "\"encryption-key-command\""] :
      strcontains(output.boot_script, text)
    ])
    error_message = "The settings must reach the boot script."
  }
  assert {
    condition     = endswith(azurerm_role_assignment.archive[0].scope, "/containers/archive")
    error_message = "Members may read and delete only in the archive."
  }
  assert {
    condition = alltrue([
      for rule in azurerm_storage_management_policy.backups.rule :
      length(rule.actions[0].base_blob) == 0 || rule.filters[0].prefix_match == toset(["backups/"])
    ])
    error_message = "No rule may expire current blobs of the archive."
  }
  assert {
    condition     = local.node_settings.SERVER_ENV == "AZURE_CLIENT_ID=11111111-1111-1111-1111-111111111111\nAZURE_STORAGE_ACCOUNT_NAME=examplebackups"
    error_message = "The server must use the members' identity and the module's storage account."
  }
  assert {
    condition     = endswith(azurerm_role_assignment.read_key[0].scope, "/vaults/example/secrets/quorate-key")
    error_message = "Members must be able to read the key."
  }
}

run "refuses_to_replace_the_group" {
  command = plan

  variables {
    image = { publisher = "Debian", offer = "debian-13", sku = "13-gen2", version = "latest" }
  }

  expect_failures = [terraform_data.group_identity]
}

run "own_disk_key" {
  command = plan

  variables {
    disk_encryption_set_id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/shared/providers/Microsoft.Compute/diskEncryptionSets/disks"
  }

  assert {
    condition = (local.data_disk.properties.encryption.diskEncryptionSetId == var.disk_encryption_set_id &&
    azurerm_role_assignment.read_disk_encryption_set[0].scope == var.disk_encryption_set_id)
    error_message = "The data disk must use the given key."
  }

  # The earlier runs created the scale set with another key.
  expect_failures = [terraform_data.group_identity]
}

run "rejects_invalid_variables" {
  command = plan

  variables {
    backup_bucket  = "with-hyphen"
    subnet_id      = "private"
    ssh_public_key = "id_rsa.pub"
  }

  expect_failures = [var.backup_bucket, var.subnet_id, var.ssh_public_key]
}
