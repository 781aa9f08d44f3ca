# The state is in a bucket, and its lock in a table. The endpoints, keys, region and CA come from the environment.
# A store has no STS, IAM or metadata service, and its region is none of Amazon's, so the checks of those are skipped.

terraform {
  required_providers {
    aws = {
      source = "registry.terraform.io/hashicorp/aws"
    }
  }

  backend "s3" {
    bucket         = var.name
    key            = "state"
    dynamodb_table = "${var.name}-locks"
    use_path_style = true

    skip_credentials_validation = true
    skip_requesting_account_id  = true
    skip_metadata_api_check     = true
    skip_region_validation      = true
  }
}

variable "name" {
  type = string
}

provider "aws" {
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  skip_metadata_api_check     = true
  skip_region_validation      = true
}

resource "aws_dynamodb_table" "orders" {
  name         = var.name
  billing_mode = "PAY_PER_REQUEST"
  hash_key     = "customer"
  range_key    = "serial"
  tags         = { team = "shop" }

  dynamic "attribute" {
    for_each = { customer = "S", serial = "N", product = "S", price = "N" }
    content {
      name = attribute.key
      type = attribute.value
    }
  }

  global_secondary_index {
    name               = "by-product"
    hash_key           = "product"
    projection_type    = "INCLUDE"
    non_key_attributes = ["price"]
  }

  local_secondary_index {
    name            = "by-price"
    range_key       = "price"
    projection_type = "KEYS_ONLY"
  }

  ttl {
    attribute_name = "expires"
    enabled        = true
  }
}

resource "aws_dynamodb_table_item" "first" {
  table_name = aws_dynamodb_table.orders.name
  hash_key   = aws_dynamodb_table.orders.hash_key
  range_key  = aws_dynamodb_table.orders.range_key
  item       = jsonencode({ customer = { S = "ada" }, serial = { N = "1" }, product = { S = "tea" }, price = { N = "2.5" } })
}
