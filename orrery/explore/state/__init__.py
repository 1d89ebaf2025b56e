"""Reads the data of a cluster, and compares it with that of runs without faults."""
