variable "changed" {
  type = bool
}

data "aws_caller_identity" "current" {}

resource "terraform_data" "account" {
  input = [data.aws_caller_identity.current.account_id, var.changed]
}
