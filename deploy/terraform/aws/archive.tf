# Continuous backup. Members read and delete these objects, so they are kept apart from the snapshots. No lifecycle rule
# may expire a current object: only Quorate knows which ones a retained point still needs.

locals {
  archive_url         = "s3://${var.backup_bucket}-archive"
  archive_environment = { AWS_REGION = data.aws_region.current.region }
}

resource "aws_s3_bucket" "archive" {
  count  = var.continuous_backup ? 1 : 0
  bucket = "${var.backup_bucket}-archive"
  region = data.aws_region.current.region
}

resource "aws_s3_bucket_public_access_block" "archive" {
  count                   = length(aws_s3_bucket.archive)
  bucket                  = aws_s3_bucket.archive[0].id
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
}

# Members cannot delete versions, so a deleted or overwritten object stays recoverable for a week.
resource "aws_s3_bucket_versioning" "archive" {
  count  = length(aws_s3_bucket.archive)
  bucket = aws_s3_bucket.archive[0].id

  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "archive" {
  count  = length(aws_s3_bucket.archive)
  bucket = aws_s3_bucket_versioning.archive[0].bucket

  rule {
    id     = "cleanup"
    status = "Enabled"

    filter {}

    # Retention leaves a delete marker for each expired upload, and a restore's listings pass over all of them. A marker
    # goes only after the version behind it, so more noncurrent days make those listings slower.
    expiration {
      expired_object_delete_marker = true
    }

    noncurrent_version_expiration {
      noncurrent_days = 7
    }

    # A member that is killed during an upload cannot abort it.
    abort_incomplete_multipart_upload {
      days_after_initiation = 1
    }
  }
}

resource "aws_iam_role_policy" "archive" {
  count = length(aws_s3_bucket.archive)
  name  = "archive"
  role  = aws_iam_role.member.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["s3:ListBucket"]
        Resource = aws_s3_bucket.archive[0].arn
      },
      {
        Effect   = "Allow"
        Action   = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
        Resource = "${aws_s3_bucket.archive[0].arn}/*"
      },
    ]
  })
}
