"""Runs and checks one process of a service: `orrery serve` and `orrery health`."""
