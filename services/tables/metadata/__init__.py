"""Iceberg's table and view metadata, and the requirements and updates of a commit. It does no I/O."""
