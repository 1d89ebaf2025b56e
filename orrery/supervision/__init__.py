"""The supervisor of a local cluster: its processes, its directory and its secrets."""
