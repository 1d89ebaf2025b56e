"""The error for a table that Orrery's client cannot process correctly."""


class UnsupportedTableError(ValueError):
    """A table uses a feature that cannot be read or rewritten without changing its rows."""
