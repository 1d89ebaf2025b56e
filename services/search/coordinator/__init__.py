"""Sends a search to a replica of each shard, and merges the results."""
