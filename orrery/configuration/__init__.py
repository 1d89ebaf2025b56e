"""The settings of a local cluster (`--set` and `--dev`), and `orrery config`."""
