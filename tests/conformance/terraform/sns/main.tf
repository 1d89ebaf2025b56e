variable "changed" { type = bool }

locals {
  role_arn = "arn:aws:iam::000000000000:role/sns"
  # The test creates this queue, because the provider needs minutes to create and delete one.
  queue_arn = "arn:aws:sqs:us-east-1:000000000000:s3-uploads"

  retry_policy = {
    minDelayTarget     = 1
    maxDelayTarget     = var.changed ? 30 : 20
    numRetries         = var.changed ? 5 : 3
    numMaxDelayRetries = 0
    numNoDelayRetries  = 0
    numMinDelayRetries = 0
    backoffFunction    = "linear"
  }
}

resource "aws_sns_topic" "orders" {
  name              = "orders"
  display_name      = var.changed ? null : "Orders"
  kms_master_key_id = var.changed ? null : "alias/aws/sns"
  signature_version = var.changed ? 2 : 1
  tracing_config    = var.changed ? "PassThrough" : "Active"
  tags              = var.changed ? { team = "b", added = "" } : { team = "a", removed = "yes" }

  delivery_policy = jsonencode({
    http = {
      defaultHealthyRetryPolicy    = local.retry_policy
      defaultThrottlePolicy        = { maxReceivesPerSecond = 10 }
      disableSubscriptionOverrides = false
    }
  })

  http_failure_feedback_role_arn    = local.role_arn
  http_success_feedback_role_arn    = var.changed ? null : local.role_arn
  http_success_feedback_sample_rate = var.changed ? null : 100
  sqs_failure_feedback_role_arn     = var.changed ? local.role_arn : null
  sqs_success_feedback_role_arn     = local.role_arn
  sqs_success_feedback_sample_rate  = var.changed ? 50 : 5
}

resource "aws_sns_topic" "payments" {
  region                      = "eu-west-1"
  name                        = "payments.fifo"
  fifo_topic                  = true
  content_based_deduplication = !var.changed
  fifo_throughput_scope       = var.changed ? "MessageGroup" : "Topic"
}

resource "aws_sns_topic" "uploads" {
  name_prefix = "uploads-"
}

data "aws_sns_topic" "orders" {
  name       = aws_sns_topic.orders.name
  depends_on = [aws_sns_topic.orders]

  lifecycle {
    postcondition {
      condition     = self.arn == aws_sns_topic.orders.arn && self.tags["team"] == aws_sns_topic.orders.tags["team"]
      error_message = "The data source differs from the topic."
    }
  }
}

resource "aws_sns_topic_policy" "uploads" {
  arn = aws_sns_topic.uploads.arn

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = var.changed ? ["s3.amazonaws.com", "scheduler.amazonaws.com"] : ["s3.amazonaws.com"] }
      Action    = "SNS:Publish"
      Resource  = aws_sns_topic.uploads.arn
    }]
  })
}

resource "aws_sns_topic_subscription" "by_attributes" {
  topic_arn            = aws_sns_topic.orders.arn
  protocol             = "sqs"
  endpoint             = local.queue_arn
  raw_message_delivery = !var.changed
  filter_policy        = var.changed ? null : jsonencode({ kind = ["book"], price = [{ numeric = [">=", 10] }] })
  redrive_policy       = var.changed ? null : jsonencode({ deadLetterTargetArn = "${local.queue_arn}-dead" })
}

resource "aws_sns_topic_subscription" "by_body" {
  topic_arn           = aws_sns_topic.uploads.arn
  protocol            = "sqs"
  endpoint            = local.queue_arn
  filter_policy_scope = var.changed ? "MessageAttributes" : "MessageBody"
  filter_policy       = var.changed ? jsonencode({ kind = ["image"] }) : jsonencode({ Records = { eventName = [{ prefix = "ObjectCreated" }] } })
}

resource "aws_sns_topic_subscription" "fifo" {
  region               = "eu-west-1"
  topic_arn            = aws_sns_topic.payments.arn
  protocol             = "sqs"
  endpoint             = "arn:aws:sqs:eu-west-1:000000000000:payments.fifo"
  raw_message_delivery = var.changed
  filter_policy_scope  = var.changed ? "MessageBody" : null
  filter_policy        = var.changed ? jsonencode({ order = { state = ["paid"] } }) : null
  redrive_policy       = var.changed ? jsonencode({ deadLetterTargetArn = "arn:aws:sqs:eu-west-1:000000000000:dead.fifo" }) : null
}

resource "aws_sns_topic_subscription" "sms" {
  topic_arn = aws_sns_topic.orders.arn
  protocol  = "sms"
  endpoint  = "+15555550100"
}

# This subscription is never confirmed.
resource "aws_sns_topic_subscription" "email" {
  topic_arn = aws_sns_topic.orders.arn
  protocol  = "email"
  endpoint  = "orders@example.test"
}

resource "aws_s3_bucket" "uploads" {
  bucket        = "sns-uploads"
  force_destroy = true
}

resource "aws_s3_bucket_notification" "uploads" {
  bucket = aws_s3_bucket.uploads.id

  topic {
    topic_arn     = aws_sns_topic.uploads.arn
    events        = ["s3:ObjectCreated:*"]
    filter_suffix = var.changed ? ".png" : ".jpg"
  }
}

resource "aws_scheduler_schedule" "reminder" {
  name                = "reminder"
  schedule_expression = "cron(0 0 1 1 ? 2100)"

  flexible_time_window {
    mode = "OFF"
  }

  target {
    arn      = var.changed ? aws_sns_topic.uploads.arn : data.aws_sns_topic.orders.arn
    role_arn = local.role_arn
    input    = "reminder"
  }
}
