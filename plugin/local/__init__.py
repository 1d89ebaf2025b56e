"""A cluster that `orrery up` runs: its directory, its nodes, and the variables for its clients."""
