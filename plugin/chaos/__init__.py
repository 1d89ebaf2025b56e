"""The base classes of the workloads that `orrery chaos` runs. The runner and the faults are in `orrery/chaos/`."""
