variable "changed" {
  type = bool
}

data "aws_canonical_user_id" "current" {}

resource "aws_s3_bucket" "plain" {
  bucket_prefix = "plain-"
}

resource "aws_s3_bucket" "photos" {
  bucket        = "photos"
  force_destroy = true
  tags          = var.changed ? { team = "media", added = "a b" } : { team = "web", first = "1", second = "2" }
}

resource "aws_s3_bucket_versioning" "photos" {
  bucket = aws_s3_bucket.photos.id
  versioning_configuration {
    status     = var.changed ? "Suspended" : "Enabled"
    mfa_delete = "Disabled"
  }
}

# The provider waits a minute after each write of a configuration, so two variants are created together and not changed.
resource "aws_s3_bucket_lifecycle_configuration" "variants" {
  for_each                               = { photos = aws_s3_bucket.photos.id, plain = aws_s3_bucket.plain.id }
  bucket                                 = each.value
  transition_default_minimum_object_size = each.key == "plain" ? "varies_by_storage_class" : null

  rule {
    id     = "logs"
    status = "Enabled"
    filter {
      and {
        prefix                   = "logs/"
        tags                     = { kind = "log" }
        object_size_greater_than = 100
      }
    }
    transition {
      days          = 30
      storage_class = "STANDARD_IA"
    }
    expiration {
      days = 60
    }
  }

  rule {
    id     = "cleanup"
    status = each.key == "plain" ? "Disabled" : "Enabled"
    filter {}
    abort_incomplete_multipart_upload {
      days_after_initiation = 7
    }
    expiration {
      expired_object_delete_marker = true
    }
    noncurrent_version_expiration {
      noncurrent_days           = 30
      newer_noncurrent_versions = 2
    }
    noncurrent_version_transition {
      noncurrent_days = 0
      storage_class   = "GLACIER"
    }
  }
}

# The test creates this queue, because the provider polls for two minutes after it deletes one.
data "aws_sqs_queue" "uploads" {
  name = "s3-uploads"
}

resource "aws_s3_bucket_notification" "photos" {
  bucket = aws_s3_bucket.photos.id
  queue {
    queue_arn     = data.aws_sqs_queue.uploads.arn
    events        = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]
    filter_prefix = "in/"
    filter_suffix = var.changed ? ".png" : ".jpg"
  }
}

resource "aws_s3_bucket_cors_configuration" "photos" {
  bucket = aws_s3_bucket.photos.id
  cors_rule {
    allowed_headers = ["*"]
    allowed_methods = var.changed ? ["GET"] : ["GET", "PUT"]
    allowed_origins = ["https://example.com"]
    expose_headers  = ["ETag"]
    max_age_seconds = 3000
  }
}

resource "aws_s3_bucket_public_access_block" "photos" {
  bucket             = aws_s3_bucket.photos.id
  block_public_acls  = true
  ignore_public_acls = var.changed
}

data "aws_iam_policy_document" "photos" {
  statement {
    actions   = ["s3:GetObject"]
    resources = ["${aws_s3_bucket.photos.arn}/${var.changed ? "shared" : "public"}/*"]
    principals {
      type        = "*"
      identifiers = ["*"]
    }
  }
}

resource "aws_s3_bucket_policy" "photos" {
  bucket = aws_s3_bucket.photos.id
  policy = data.aws_iam_policy_document.photos.json
}

resource "aws_s3_bucket_server_side_encryption_configuration" "photos" {
  bucket = aws_s3_bucket.photos.id
  rule {
    bucket_key_enabled = var.changed
    apply_server_side_encryption_by_default {
      sse_algorithm = var.changed ? "aws:kms" : "AES256"
    }
  }
}

resource "aws_s3_object" "readme" {
  bucket             = aws_s3_bucket_versioning.photos.bucket
  key                = "docs/read me.txt"
  content            = var.changed ? "second" : "first"
  content_type       = "text/plain"
  cache_control      = "max-age=60"
  checksum_algorithm = "SHA256"
  storage_class      = "STANDARD_IA"
  metadata           = { author = "ann" }
  tags               = { changed = var.changed }
}

resource "aws_s3_object" "encrypted" {
  bucket                 = aws_s3_bucket.plain.id
  key                    = "encrypted"
  content                = "secret"
  server_side_encryption = "aws:kms"
  bucket_key_enabled     = true
}

resource "aws_s3_object_copy" "readme" {
  bucket = aws_s3_bucket.plain.id
  key    = "copy"
  source = "${aws_s3_object.encrypted.bucket}/${aws_s3_object.encrypted.key}"
}

data "aws_s3_object" "readme" {
  bucket     = aws_s3_object.readme.bucket
  key        = aws_s3_object.readme.key
  depends_on = [aws_s3_object.readme]
  lifecycle {
    postcondition {
      condition     = self.body == aws_s3_object.readme.content
      error_message = "The object has the wrong content."
    }
  }
}

data "aws_s3_objects" "docs" {
  bucket     = aws_s3_object.readme.bucket
  prefix     = "docs/"
  depends_on = [aws_s3_object.readme]
  lifecycle {
    postcondition {
      condition     = self.keys == tolist(["docs/read me.txt"])
      error_message = "The listing has the wrong keys."
    }
  }
}
