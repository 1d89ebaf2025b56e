"""Operator tooling for the cache: chaos traffic, console pages and simulation."""
