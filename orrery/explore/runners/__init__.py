"""Selects single tests of Node's and Go's test runners, and reads their results."""
