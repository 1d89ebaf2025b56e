"""The full-text index: its interface and query tree, and a real and a simulated implementation."""
