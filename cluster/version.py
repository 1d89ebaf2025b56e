"""Orrery's version, in a module that is cheap to import."""

VERSION = "0.6.0"
"""Orrery's version, as in pyproject.toml; a constant because package metadata costs 20 ms to read at start."""
