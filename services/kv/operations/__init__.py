"""Operational support for kv: backups, chaos traffic, dashboard panels and console pages."""
