"""Checks for the libraries of the `tables` extra without importing them. The catalog itself needs none."""

from importlib.util import find_spec

MODULES = ("confluent_kafka", "duckdb", "pyarrow", "pyiceberg")


def missing_extra_message() -> str:
    """Returns an error message with the install command, or an empty string if all libraries are installed."""
    if missing := [module for module in MODULES if find_spec(module) is None]:
        install = (
            "in the Orrery checkout, run `make setup-runtime SERVICES=tables`, "
            '`uv tool install ".[tables]"` or `pip install ".[tables]"`, depending on how you installed it'
        )
        return f"mirrors, queries and maintenance need {', '.join(missing)}, which is not installed; {install}"
    return ""
