"""The APIs of the catalog: Iceberg REST for engines, and gRPC with JSON for administration."""
