"""Changes the members of a cluster: `orrery add`, `remove`, `restart --rolling` and `recover`."""
