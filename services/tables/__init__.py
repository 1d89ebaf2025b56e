"""An Iceberg REST catalog for tables and views in the object store."""
