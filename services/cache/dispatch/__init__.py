"""The routes from a parsed command to its handler, and the per-client state that chooses among them."""
