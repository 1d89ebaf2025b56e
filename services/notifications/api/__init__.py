"""The SNS API and the gRPC API."""
