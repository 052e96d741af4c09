data "aws_region" "current" {}

# Fails if a subnet is in another zone than its key says.
data "aws_subnet" "members" {
  for_each          = var.subnets
  availability_zone = each.key
  id                = each.value
}

data "aws_ami" "member" {
  most_recent = true
  owners      = var.image_id == null ? ["136693071363"] : null # Debian

  filter {
    name   = var.image_id == null ? "name" : "image-id"
    values = [coalesce(var.image_id, "debian-12-amd64-*")]
  }
}

locals {
  vpc_id        = values(data.aws_subnet.members)[0].vpc_id
  load_balancer = aws_lb.clients.dns_name

  cloud_settings = {
    REGION     = data.aws_region.current.region
    GROUP      = var.name
    CA_SECRET  = var.ca_secret_arn
    KEY_SECRET = var.encryption_key_secret_arn
    BUCKET     = aws_s3_bucket.backups.bucket
  }
}

resource "aws_launch_template" "member" {
  name_prefix            = "${var.name}-"
  image_id               = data.aws_ami.member.id
  instance_type          = var.instance_type
  key_name               = var.ssh_key_name
  user_data              = base64gzip(local.boot_script)
  update_default_version = true

  iam_instance_profile {
    arn = aws_iam_instance_profile.member.arn
  }

  network_interfaces {
    associate_public_ip_address = false
    delete_on_termination       = true
    security_groups             = [aws_security_group.members.id]
  }

  block_device_mappings {
    device_name = data.aws_ami.member.root_device_name

    ebs {
      volume_type = "gp3"
      volume_size = var.disk_size_gb
      encrypted   = true
      kms_key_id  = var.disk_kms_key_arn
    }
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }
}

# There is no instance_refresh: replace-members.sh rolls out a new template.
resource "aws_autoscaling_group" "members" {
  name                = var.name
  min_size            = local.instances
  max_size            = local.instances
  desired_capacity    = local.instances
  vpc_zone_identifier = values(var.subnets)
  target_group_arns   = [aws_lb_target_group.clients.arn]

  # "ELB" would act on /readyz, and so delete standbys, and the surviving members of a cluster that has lost quorum.
  health_check_type = "EC2"
  # Unhealthy instances are replaced one at a time. This gives each replacement time to become a voter.
  default_instance_warmup = var.dead_member_timeout_seconds + 300
  # Rebalancing terminates healthy voters.
  suspended_processes = ["AZRebalance"]

  launch_template {
    id      = aws_launch_template.member.id
    version = aws_launch_template.member.latest_version
  }

  tag {
    key                 = "Name"
    value               = var.name
    propagate_at_launch = true
  }

  depends_on = [aws_iam_role_policy.member, aws_iam_role_policy.archive, aws_iam_role_policy.read_key, aws_vpc_security_group_egress_rule.members]
}
