"""Reads the state of a running cluster, for `orrery status`, rolling restarts and the console."""
