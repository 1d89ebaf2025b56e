"""Reads and changes tables and items for the console."""
