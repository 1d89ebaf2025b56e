"""Reads and changes keys for the console's page and view."""
