"""The methods `crash`, `error` and `race`, which interrupt one call of a pytest test and compare the data."""
