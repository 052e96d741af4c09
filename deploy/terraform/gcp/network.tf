data "google_compute_subnetwork" "members" {
  project = var.project
  region  = var.region
  name    = var.subnetwork
}

resource "google_compute_address" "clients" {
  project      = var.project
  region       = var.region
  name         = var.name
  address_type = "INTERNAL"
  subnetwork   = data.google_compute_subnetwork.members.self_link
}

resource "google_compute_forwarding_rule" "clients" {
  project               = var.project
  region                = var.region
  name                  = var.name
  load_balancing_scheme = "INTERNAL"
  network               = data.google_compute_subnetwork.members.network
  subnetwork            = data.google_compute_subnetwork.members.self_link
  ip_address            = google_compute_address.clients.address
  ip_protocol           = "TCP"
  ports                 = ["2379"]
  backend_service       = google_compute_region_backend_service.clients.id
}

resource "google_compute_region_backend_service" "clients" {
  project                         = var.project
  region                          = var.region
  name                            = var.name
  load_balancing_scheme           = "INTERNAL"
  protocol                        = "TCP"
  health_checks                   = [google_compute_health_check.ready.id]
  connection_draining_timeout_sec = 15

  backend {
    group          = google_compute_region_instance_group_manager.members.instance_group
    balancing_mode = "CONNECTION"
  }
}

resource "google_compute_health_check" "ready" {
  project             = var.project
  name                = "${var.name}-ready"
  check_interval_sec  = 5
  timeout_sec         = 4
  unhealthy_threshold = 2

  http_health_check {
    port         = 2381
    request_path = "/readyz?scope=member"
  }
}

locals {
  ingress = {
    clients       = { ports = ["2379", "2381"], ranges = var.client_cidrs }
    ssh           = { ports = ["22"], ranges = var.ssh_cidrs }
    health-checks = { ports = ["2381"], ranges = toset(["35.191.0.0/16", "130.211.0.0/22"]) }
  }
}

resource "google_compute_firewall" "ingress" {
  for_each                = { for name, rule in local.ingress : name => rule if length(rule.ranges) > 0 }
  project                 = var.project
  name                    = "${var.name}-${each.key}"
  network                 = data.google_compute_subnetwork.members.network
  source_ranges           = each.value.ranges
  target_service_accounts = [google_service_account.member.email]

  allow {
    protocol = "tcp"
    ports    = each.value.ports
  }
}

resource "google_compute_firewall" "peers" {
  project                 = var.project
  name                    = "${var.name}-peers"
  network                 = data.google_compute_subnetwork.members.network
  source_service_accounts = [google_service_account.member.email]
  target_service_accounts = [google_service_account.member.email]

  allow {
    protocol = "tcp"
    ports    = ["2379", "2380"]
  }
}
