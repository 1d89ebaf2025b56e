# A bucket in another region with default tags, an ACL and object lock.

provider "aws" {
  alias  = "europe"
  region = "eu-west-1"
  default_tags {
    tags = { environment = var.changed ? "staging" : "test" }
  }
}

resource "aws_s3_bucket" "archive" {
  provider            = aws.europe
  bucket              = "archive"
  object_lock_enabled = true
}

resource "aws_s3_bucket_object_lock_configuration" "archive" {
  provider = aws.europe
  bucket   = aws_s3_bucket.archive.id
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = var.changed ? 2 : 1
    }
  }
}

resource "aws_s3_bucket_ownership_controls" "archive" {
  provider = aws.europe
  bucket   = aws_s3_bucket.archive.id
  rule {
    object_ownership = var.changed ? "ObjectWriter" : "BucketOwnerPreferred"
  }
}

resource "aws_s3_bucket_acl" "archive" {
  provider = aws.europe
  bucket   = aws_s3_bucket.archive.id
  access_control_policy {
    owner {
      id = data.aws_canonical_user_id.current.id
    }
    grant {
      permission = var.changed ? "READ_ACP" : "WRITE"
      grantee {
        type = "Group"
        uri  = "http://acs.amazonaws.com/groups/s3/LogDelivery"
      }
    }
    grant {
      permission = "FULL_CONTROL"
      grantee {
        type = "CanonicalUser"
        id   = data.aws_canonical_user_id.current.id
      }
    }
  }
}

data "aws_s3_bucket" "archive" {
  bucket = aws_s3_bucket.archive.id
  lifecycle {
    postcondition {
      condition     = self.bucket_region == "eu-west-1"
      error_message = "The bucket reports the wrong region."
    }
  }
}
