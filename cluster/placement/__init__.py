"""Spreads the replicas of a service's shards over its members. Decision: docs/decisions/0170-replica-placement.md."""
