"""The replicated catalog of indexes, aliases, templates and cluster settings."""
