"""Reads and changes buckets and objects for the console, through the S3 API."""
