variable "changed" { type = bool }

locals {
  role_arn  = "arn:aws:iam::000000000000:role/scheduler"
  queue_arn = "arn:aws:sqs:eu-west-1:000000000000:reports"
}

resource "aws_scheduler_schedule_group" "reports" {
  region = "eu-west-1"
  name   = "reports"
  tags   = var.changed ? { team = "b", added = "" } : { team = "a", removed = "yes" }
}

resource "aws_scheduler_schedule" "nightly" {
  region                       = "eu-west-1"
  name                         = "nightly"
  group_name                   = aws_scheduler_schedule_group.reports.name
  description                  = var.changed ? null : "The nightly report"
  schedule_expression          = var.changed ? "rate(2 hours)" : "cron(0 3 * * ? *)"
  schedule_expression_timezone = var.changed ? null : "Europe/Berlin"
  start_date                   = "2100-01-01T00:00:00Z"
  end_date                     = var.changed ? null : "2101-01-01T00:00:00Z"
  state                        = var.changed ? "DISABLED" : "ENABLED"
  kms_key_arn                  = var.changed ? null : "arn:aws:kms:eu-west-1:000000000000:key/1234abcd"

  flexible_time_window {
    mode                      = var.changed ? "OFF" : "FLEXIBLE"
    maximum_window_in_minutes = var.changed ? null : 15
  }

  target {
    arn      = "${local.queue_arn}.fifo"
    role_arn = local.role_arn
    input    = jsonencode({ schedule = "<aws.scheduler.schedule-arn>", version = var.changed ? 2 : 1 })

    sqs_parameters {
      message_group_id = "reports"
    }

    dead_letter_config {
      arn = "${local.queue_arn}-dead"
    }

    retry_policy {
      maximum_event_age_in_seconds = 3600
      maximum_retry_attempts       = var.changed ? 0 : 3
    }
  }
}

resource "aws_scheduler_schedule" "once" {
  name_prefix             = "once-"
  schedule_expression     = "at(2100-01-01T00:00:00)"
  action_after_completion = var.changed ? "DELETE" : null

  flexible_time_window {
    mode = "OFF"
  }

  target {
    arn      = "arn:aws:kinesis:us-east-1:000000000000:stream/ticks"
    role_arn = local.role_arn

    kinesis_parameters {
      partition_key = "tick"
    }
  }
}

resource "aws_scheduler_schedule" "universal" {
  name                = "universal"
  schedule_expression = "cron(0 0 1 1 ? 2100)"

  flexible_time_window {
    mode = "OFF"
  }

  target {
    arn      = "arn:aws:scheduler:::aws-sdk:sqs:sendMessage"
    role_arn = local.role_arn
    input    = jsonencode({ QueueUrl = "http://localhost/000000000000/reports", MessageBody = "hello" })
  }
}
