variable "changed" { type = bool }

locals {
  key_arn = "arn:aws:kms:eu-west-1:000000000000:key/1234abcd-12ab-34cd-56ef-1234567890ab"
}

resource "aws_dynamodb_table" "on_demand" {
  region                      = "eu-west-1"
  name                        = "orders"
  billing_mode                = "PAY_PER_REQUEST"
  hash_key                    = "id"
  range_key                   = "time"
  stream_enabled              = true
  stream_view_type            = var.changed ? "KEYS_ONLY" : "NEW_AND_OLD_IMAGES"
  table_class                 = var.changed ? "STANDARD" : "STANDARD_INFREQUENT_ACCESS"
  deletion_protection_enabled = !var.changed
  tags                        = var.changed ? { team = "b", added = "" } : { team = "a", removed = "yes" }

  dynamic "attribute" {
    for_each = { id = "S", time = "N", total = "N", customer = "S", (var.changed ? "shop" : "status") = "S" }
    content {
      name = attribute.key
      type = attribute.value
    }
  }

  local_secondary_index {
    name               = "by_total"
    range_key          = "total"
    projection_type    = "INCLUDE"
    non_key_attributes = ["note"]
  }

  global_secondary_index {
    name            = "by_customer"
    projection_type = "ALL"
    key_schema {
      attribute_name = "customer"
      key_type       = "HASH"
    }
    key_schema {
      attribute_name = "time"
      key_type       = "RANGE"
    }
    on_demand_throughput {
      max_read_request_units  = var.changed ? 20 : 10
      max_write_request_units = 10
    }
    warm_throughput {
      read_units_per_second  = var.changed ? 14000 : 13000
      write_units_per_second = 5000
    }
  }

  global_secondary_index {
    name            = var.changed ? "by_shop" : "by_status"
    hash_key        = var.changed ? "shop" : "status"
    projection_type = "KEYS_ONLY"
  }

  on_demand_throughput {
    max_read_request_units  = var.changed ? -1 : 100
    max_write_request_units = 50
  }

  warm_throughput {
    read_units_per_second  = var.changed ? 14000 : 13000
    write_units_per_second = 5000
  }

  ttl {
    attribute_name = "expires"
    enabled        = !var.changed
  }

  point_in_time_recovery {
    enabled                 = true
    recovery_period_in_days = var.changed ? 7 : null
  }

  server_side_encryption {
    enabled     = true
    kms_key_arn = var.changed ? local.key_arn : null
  }

  lifecycle {
    postcondition {
      condition     = startswith(self.stream_arn, "arn:aws:dynamodb:eu-west-1:000000000000:table/orders/stream/")
      error_message = "The ARN names another region."
    }
  }
}

resource "aws_dynamodb_table" "provisioned" {
  name           = "users"
  hash_key       = "id"
  read_capacity  = var.changed ? 10 : 5
  write_capacity = 5

  stream_enabled   = var.changed
  stream_view_type = var.changed ? "NEW_IMAGE" : null

  attribute {
    name = "id"
    type = "S"
  }

  attribute {
    name = "email"
    type = "B"
  }

  global_secondary_index {
    name               = "by_email"
    hash_key           = "email"
    projection_type    = "INCLUDE"
    non_key_attributes = ["name", "age"]
    read_capacity      = 1
    write_capacity     = var.changed ? 2 : 1
  }

  ttl {
    attribute_name = var.changed ? "expires" : null
    enabled        = var.changed
  }

  point_in_time_recovery {
    enabled = !var.changed
  }

  server_side_encryption {
    enabled = !var.changed
  }
}

resource "aws_dynamodb_table" "billing" {
  for_each       = { to_on_demand = !var.changed, to_provisioned = var.changed }
  name           = each.key
  hash_key       = "id"
  billing_mode   = each.value ? "PROVISIONED" : "PAY_PER_REQUEST"
  read_capacity  = each.value ? 3 : null
  write_capacity = each.value ? 3 : null

  attribute {
    name = "id"
    type = "N"
  }

  global_secondary_index {
    name            = "by_id"
    hash_key        = "id"
    projection_type = "ALL"
    read_capacity   = each.value ? 2 : null
    write_capacity  = each.value ? 2 : null
  }
}

resource "aws_dynamodb_resource_policy" "users" {
  resource_arn = aws_dynamodb_table.provisioned.arn
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { AWS = "arn:aws:iam::000000000000:role/reader" }
      Action    = var.changed ? "dynamodb:Query" : "dynamodb:GetItem"
      Resource  = aws_dynamodb_table.provisioned.arn
    }]
  })
}

resource "aws_dynamodb_table_item" "ann" {
  table_name = aws_dynamodb_table.provisioned.name
  hash_key   = "id"
  item = jsonencode(merge(
    { id = { S = "ann" }, age = { N = var.changed ? "32" : "31" }, address = { M = { city = { S = "Oslo" } } } },
    { for name in [var.changed ? "added" : "removed"] : name => { SS = ["a", "b"] } },
  ))
}
