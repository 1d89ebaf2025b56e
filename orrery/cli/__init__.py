"""The commands that start, control and inspect a local cluster, and the parsing of their arguments."""
