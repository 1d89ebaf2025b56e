"""Algorithms behind commands, independent of clients and the keyspace."""
