"""Derives this node's full-text indexes from the records of its replicas."""
