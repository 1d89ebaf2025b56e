"""The service catalog and the configuration of a cluster's processes."""
