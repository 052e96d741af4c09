resource "aws_lb" "clients" {
  name                             = var.name
  load_balancer_type               = "network"
  internal                         = true
  subnets                          = values(var.subnets)
  security_groups                  = [aws_security_group.load_balancer.id]
  enable_cross_zone_load_balancing = true
}

# TCP, so that members see the clients' certificates.
resource "aws_lb_listener" "clients" {
  load_balancer_arn = aws_lb.clients.arn
  protocol          = "TCP"
  port              = 2379

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.clients.arn
  }
}

resource "aws_lb_target_group" "clients" {
  name                 = var.name
  vpc_id               = local.vpc_id
  protocol             = "TCP"
  port                 = 2379
  deregistration_delay = 15

  health_check {
    protocol            = "HTTP"
    port                = "2381"
    path                = "/readyz?scope=member"
    interval            = 5
    timeout             = 4
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

resource "aws_security_group" "load_balancer" {
  name_prefix = "${var.name}-lb-"
  description = "Quorate load balancer"
  vpc_id      = local.vpc_id
}

resource "aws_security_group" "members" {
  name_prefix = "${var.name}-members-"
  description = "Quorate members"
  vpc_id      = local.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "load_balancer" {
  for_each          = var.client_cidrs
  security_group_id = aws_security_group.load_balancer.id
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 2379
  to_port           = 2379
}

resource "aws_vpc_security_group_egress_rule" "load_balancer" {
  for_each                     = toset(["2379", "2381"])
  security_group_id            = aws_security_group.load_balancer.id
  referenced_security_group_id = aws_security_group.members.id
  ip_protocol                  = "tcp"
  from_port                    = each.value
  to_port                      = each.value
}

resource "aws_vpc_security_group_ingress_rule" "from_load_balancer" {
  for_each                     = toset(["2379", "2381"])
  security_group_id            = aws_security_group.members.id
  referenced_security_group_id = aws_security_group.load_balancer.id
  ip_protocol                  = "tcp"
  from_port                    = each.value
  to_port                      = each.value
}

resource "aws_vpc_security_group_ingress_rule" "from_members" {
  security_group_id            = aws_security_group.members.id
  referenced_security_group_id = aws_security_group.members.id
  ip_protocol                  = "tcp"
  from_port                    = 2379
  to_port                      = 2380
}

resource "aws_vpc_security_group_ingress_rule" "from_cidrs" {
  for_each = {
    for rule in concat(setproduct(tolist(var.client_cidrs), [2379, 2381]), setproduct(tolist(var.ssh_cidrs), [22])) :
    "${rule[0]}:${rule[1]}" => { cidr = rule[0], port = rule[1] }
  }
  security_group_id = aws_security_group.members.id
  cidr_ipv4         = each.value.cidr
  ip_protocol       = "tcp"
  from_port         = each.value.port
  to_port           = each.value.port
}

# Members reach each other, the package's host, apt mirrors and the AWS APIs.
resource "aws_vpc_security_group_egress_rule" "members" {
  security_group_id = aws_security_group.members.id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}
