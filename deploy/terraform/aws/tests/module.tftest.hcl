mock_provider "aws" {
  mock_data "aws_region" {
    defaults = { region = "eu-west-1" }
  }
  mock_data "aws_ami" {
    defaults = { id = "ami-0123456789abcdef0", root_device_name = "/dev/xvda" }
  }
  mock_data "aws_subnet" {
    defaults = { vpc_id = "vpc-0123456789abcdef0" }
  }
  mock_resource "aws_lb" {
    defaults = {
      arn      = "arn:aws:elasticloadbalancing:eu-west-1:111122223333:loadbalancer/net/quorate/1"
      dns_name = "quorate-1.elb.example"
    }
  }
  mock_resource "aws_lb_target_group" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-west-1:111122223333:targetgroup/quorate/1" }
  }
  mock_resource "aws_iam_instance_profile" {
    defaults = { arn = "arn:aws:iam::111122223333:instance-profile/quorate" }
  }
  mock_resource "aws_launch_template" {
    defaults = { id = "lt-0123456789abcdef0" }
  }
  mock_resource "aws_s3_bucket" {
    defaults = { arn = "arn:aws:s3:::examplebackups" }
  }
}

variables {
  package_url    = "https://packages.example/quorate.deb"
  package_sha256 = "0000000000000000000000000000000000000000000000000000000000000000"
  client_cidrs   = ["10.0.0.0/16"]
  backup_bucket  = "examplebackups"
  subnets        = { eu-west-1a = "subnet-a", eu-west-1b = "subnet-b", eu-west-1c = "subnet-c" }
  ca_secret_arn  = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:quorate-ca-AbCdEf"
}

run "defaults" {
  assert {
    condition = (length(aws_autoscaling_group.members.vpc_zone_identifier) == 3 &&
    aws_autoscaling_group.members.min_size == 3)
    error_message = "The group must keep three instances in three subnets."
  }
  assert {
    condition = (aws_autoscaling_group.members.health_check_type == "EC2" && length(aws_autoscaling_group.members.instance_refresh) == 0 &&
    length(setsubtract(["AZRebalance", "HealthCheck", "InstanceRefresh", "ReplaceUnhealthy"], aws_autoscaling_group.members.suspended_processes)) == 0)
    error_message = "The group must terminate neither working nor stopped instances."
  }
  assert {
    condition     = aws_autoscaling_group.members.max_size == 32 && aws_autoscaling_group.members.desired_capacity != 3
    error_message = "Lowering the number of members must not terminate instances."
  }
  assert {
    condition     = one([for disk in aws_launch_template.member.block_device_mappings : disk.ebs[0].delete_on_termination if disk.device_name == "/dev/sdf"]) == "false"
    error_message = "The data disk must outlive its instance."
  }
  assert {
    condition     = aws_lb.clients.internal && aws_lb_target_group.clients.health_check[0].path == "/readyz?scope=member"
    error_message = "The load balancer must be internal and use only ready members."
  }
  assert {
    condition     = [for disk in aws_launch_template.member.block_device_mappings : disk.device_name if disk.ebs[0].encrypted] == ["/dev/xvda", "/dev/sdf"]
    error_message = "Both disks must be encrypted."
  }
  assert {
    condition     = !aws_launch_template.member.network_interfaces[0].associate_public_ip_address && aws_launch_template.member.metadata_options[0].http_tokens == "required"
    error_message = "Instances must be private and require IMDSv2."
  }
  assert {
    condition     = length(aws_launch_template.member.user_data) * 3 / 4 < 16384
    error_message = "EC2 limits user data to 16 KiB."
  }
  assert {
    condition     = keys(aws_vpc_security_group_ingress_rule.from_cidrs) == ["10.0.0.0/16:2379", "10.0.0.0/16:2381"]
    error_message = "Clients must reach neither the peer port nor SSH."
  }
  assert {
    condition     = aws_s3_bucket.backups.region == "eu-west-1" && aws_s3_bucket_public_access_block.backups.restrict_public_buckets
    error_message = "The bucket must be private and in the cluster's region."
  }
  assert {
    condition = { for statement in jsondecode(aws_iam_role_policy.member.policy).Statement : statement.Resource => statement.Action } == {
      "*"                             = ["ec2:DescribeInstances"]
      (var.ca_secret_arn)             = ["secretsmanager:GetSecretValue"]
      "arn:aws:s3:::examplebackups/*" = ["s3:PutObject", "s3:AbortMultipartUpload"]
    }
    error_message = "Members may only list instances, read the CA and write backups."
  }
  assert {
    condition = (length(aws_s3_bucket.archive) + length(aws_iam_role_policy.archive) + length(aws_iam_role_policy.read_key) == 0 &&
    !strcontains(local.node_settings.SERVER_SETTINGS, "backup") && !strcontains(local.node_settings.SERVER_SETTINGS, "encryption"))
    error_message = "Continuous backup and encryption at rest must be off."
  }
}

run "options" {
  variables {
    cluster_size          = 5
    extra_members         = 4
    initial_cluster_state = "existing"
    ssh_cidrs             = ["10.1.0.0/24"]
    disk_kms_key_arn      = "arn:aws:kms:eu-west-1:111122223333:key/1"
    backup_interval_hours = 8
    server_settings       = { auto-compaction-retention = "8h" }
  }

  assert {
    condition     = aws_autoscaling_group.members.min_size == 9 && strcontains(output.boot_script, "\"cluster-size\":5")
    error_message = "Extra members must add instances, but no voters."
  }
  assert {
    condition = alltrue([
      for text in ["\"initial-cluster-state\":\"existing\"", "\"auto-compaction-retention\":\"8h\"", "'0,8,16:00 UTC'"] :
      strcontains(output.boot_script, text)
    ])
    error_message = "The settings must reach the boot script."
  }
  assert {
    condition     = alltrue([for disk in aws_launch_template.member.block_device_mappings : disk.ebs[0].kms_key_id == var.disk_kms_key_arn])
    error_message = "Both disks must use the given key."
  }
  assert {
    condition     = aws_vpc_security_group_ingress_rule.from_cidrs["10.1.0.0/24:22"].to_port == 22
    error_message = "SSH must be open to ssh_cidrs."
  }
}

run "continuous_backup_and_encryption" {
  variables {
    continuous_backup                = true
    continuous_backup_retention_days = 2
    encryption_key_secret_arn        = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:quorate-key-AbCdEf"
  }

  override_resource {
    target = aws_s3_bucket.archive
    values = { arn = "arn:aws:s3:::examplebackups-archive" }
  }

  assert {
    condition = alltrue([
      for text in ["\"backup-url\":\"s3://examplebackups-archive\"", "\"backup-retention\":\"48h\"", "\"encryption-key-command\""] :
      strcontains(output.boot_script, text)
    ])
    error_message = "The settings must reach the boot script."
  }
  assert {
    condition = { for statement in jsondecode(aws_iam_role_policy.archive[0].policy).Statement : statement.Resource => statement.Action } == {
      "arn:aws:s3:::examplebackups-archive"   = ["s3:ListBucket"]
      "arn:aws:s3:::examplebackups-archive/*" = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
    }
    error_message = "Members may read and delete only in the archive."
  }
  assert {
    condition = alltrue([
      for rule in aws_s3_bucket_lifecycle_configuration.archive[0].rule :
      coalesce(rule.expiration[0].days, 0) == 0 && rule.abort_incomplete_multipart_upload[0].days_after_initiation == 1
    ])
    error_message = "The bucket must discard incomplete uploads, and never expire current objects."
  }
  assert {
    condition     = one(jsondecode(aws_iam_role_policy.read_key[0].policy).Statement).Resource == var.encryption_key_secret_arn
    error_message = "Members must be able to read the key."
  }
}

run "refuses_to_replace_the_group" {
  command = plan

  variables {
    name = "renamed"
  }

  expect_failures = [terraform_data.group_identity]
}

run "rejects_invalid_variables" {
  command = plan

  variables {
    subnets       = { eu-west-1a = "subnet-a", eu-west-1b = "subnet-b" }
    ca_secret_arn = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:*"
    backup_bucket = "Backups"
  }

  expect_failures = [var.subnets, var.ca_secret_arn, var.backup_bucket]
}
