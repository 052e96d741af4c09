resource "azurerm_lb" "clients" {
  name                = var.name
  resource_group_name = azurerm_resource_group.cluster.name
  location            = var.location
  sku                 = "Standard"

  frontend_ip_configuration {
    name      = "clients"
    subnet_id = var.subnet_id
    zones     = local.zones
  }
}

resource "azurerm_lb_backend_address_pool" "members" {
  name            = "members"
  loadbalancer_id = azurerm_lb.clients.id
}

resource "azurerm_lb_probe" "ready" {
  name                = "ready"
  loadbalancer_id     = azurerm_lb.clients.id
  protocol            = "Http"
  port                = 2381
  request_path        = "/readyz?scope=member"
  interval_in_seconds = 5
  probe_threshold     = 2
}

resource "azurerm_lb_rule" "clients" {
  name                           = "clients"
  loadbalancer_id                = azurerm_lb.clients.id
  frontend_ip_configuration_name = "clients"
  backend_address_pool_ids       = [azurerm_lb_backend_address_pool.members.id]
  probe_id                       = azurerm_lb_probe.ready.id
  protocol                       = "Tcp"
  frontend_port                  = 2379
  backend_port                   = 2379
  tcp_reset_enabled              = true
}

resource "azurerm_application_security_group" "members" {
  name                = var.name
  resource_group_name = azurerm_resource_group.cluster.name
  location            = var.location
}

locals {
  ingress = merge(
    {
      members = { priority = 100, ports = ["2379", "2380"], groups = [azurerm_application_security_group.members.id] }
      probes  = { priority = 110, ports = ["2381"], tag = "AzureLoadBalancer" }
      clients = { priority = 120, ports = ["2379", "2381"], ranges = var.client_cidrs }
    },
    length(var.ssh_cidrs) > 0 ? { ssh = { priority = 130, ports = ["22"], ranges = var.ssh_cidrs } } : {},
  )
}

resource "azurerm_network_security_group" "members" {
  name                = var.name
  resource_group_name = azurerm_resource_group.cluster.name
  location            = var.location

  dynamic "security_rule" {
    for_each = local.ingress

    content {
      name                                  = security_rule.key
      priority                              = security_rule.value.priority
      direction                             = "Inbound"
      access                                = "Allow"
      protocol                              = "Tcp"
      source_address_prefix                 = lookup(security_rule.value, "tag", null)
      source_address_prefixes               = lookup(security_rule.value, "ranges", null)
      source_application_security_group_ids = lookup(security_rule.value, "groups", null)
      source_port_range                     = "*"
      destination_address_prefix            = "*"
      destination_port_ranges               = security_rule.value.ports
    }
  }

  # Overrides Azure's default rule, which admits the whole virtual network.
  security_rule {
    name                       = "deny"
    priority                   = 4000
    direction                  = "Inbound"
    access                     = "Deny"
    protocol                   = "*"
    source_address_prefix      = "*"
    source_port_range          = "*"
    destination_address_prefix = "*"
    destination_port_range     = "*"
  }
}
