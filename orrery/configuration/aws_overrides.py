"""Environment variables that make the AWS SDKs ignore AWS_ENDPOINT_URL for S3 requests."""

AWS_OVERRIDES = ("AWS_ENDPOINT_URL_S3", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS")
