variable "changed" { type = bool }

resource "aws_sqs_queue" "dead" {
  name = "dead"
}

resource "aws_sqs_queue" "inline" {
  name                       = "inline"
  delay_seconds              = var.changed ? 0 : 5
  max_message_size           = var.changed ? 1048576 : 2048
  message_retention_seconds  = var.changed ? 600 : 86400
  receive_wait_time_seconds  = var.changed ? 20 : 10
  visibility_timeout_seconds = var.changed ? 0 : 60
  sqs_managed_sse_enabled    = var.changed
  redrive_policy             = jsonencode({ deadLetterTargetArn = aws_sqs_queue.dead.arn, maxReceiveCount = var.changed ? 2 : 4 })
  redrive_allow_policy       = jsonencode({ redrivePermission = var.changed ? "allowAll" : "denyAll" })
  tags                       = var.changed ? { team = "b", added = "" } : { team = "a", removed = "yes" }
}

resource "aws_sqs_queue" "encrypted" {
  name_prefix                       = "encrypted-"
  kms_master_key_id                 = var.changed ? null : "alias/aws/sqs"
  kms_data_key_reuse_period_seconds = var.changed ? null : 600
}

resource "aws_sqs_queue" "fifo" {
  name                        = "orders.fifo"
  fifo_queue                  = true
  content_based_deduplication = !var.changed
  deduplication_scope         = var.changed ? "messageGroup" : "queue"
  fifo_throughput_limit       = var.changed ? "perMessageGroupId" : "perQueue"
  kms_master_key_id           = var.changed ? "alias/aws/sqs" : null
}

# The separate resources, in another region than the provider's.

resource "aws_sqs_queue" "separate" {
  for_each = toset(["source", "target"])
  region   = "eu-west-1"
  name     = each.key

  lifecycle {
    postcondition {
      condition     = self.arn == "arn:aws:sqs:eu-west-1:000000000000:${each.key}"
      error_message = "The ARN names another region."
    }
  }
}

resource "aws_sqs_queue_redrive_policy" "source" {
  region    = "eu-west-1"
  queue_url = aws_sqs_queue.separate["source"].id
  redrive_policy = jsonencode({
    deadLetterTargetArn = "arn:aws:sqs:eu-west-1:000000000000:${aws_sqs_queue.separate["target"].name}"
    maxReceiveCount     = var.changed ? 3 : 5
  })
}

resource "aws_sqs_queue_redrive_allow_policy" "target" {
  region    = "eu-west-1"
  queue_url = aws_sqs_queue.separate["target"].id
  redrive_allow_policy = jsonencode({
    redrivePermission = "byQueue"
    sourceQueueArns   = concat([aws_sqs_queue.separate["source"].arn], var.changed ? [aws_sqs_queue.dead.arn] : [])
  })
}

resource "aws_sqs_queue_policy" "source" {
  region    = "eu-west-1"
  queue_url = aws_sqs_queue.separate["source"].id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = var.changed ? "events.amazonaws.com" : "s3.amazonaws.com" }
      Action    = "sqs:SendMessage"
      Resource  = aws_sqs_queue.separate["source"].arn
    }]
  })
}
