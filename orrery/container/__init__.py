"""`orrery container`: a whole cluster in one container. See docs/container.md."""
