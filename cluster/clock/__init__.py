"""The setting, the stored offset and the HTTP API of `orrery clock`. The mechanism is `runtime.clock_offset`."""
