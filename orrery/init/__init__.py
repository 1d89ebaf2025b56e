"""`orrery init`: writes a project file, optionally from a compose file."""
