"""`orrery clock`: moves the time of a one-process cluster forward."""
