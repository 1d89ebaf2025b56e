"""Checks for the libraries of the `tables` extra without importing them. The catalog itself needs none."""

from cluster.deployment.catalog import find_missing_extra

MODULES = ("confluent_kafka", "duckdb", "pyarrow", "pyiceberg")


def missing_extra_message(*, installs: bool = False) -> str:
    """Returns an error message with the install command, or an empty string if all libraries are installed.

    A command passes `installs`, to install them into a checkout's environment first. A server must not block for that.
    """
    problem = find_missing_extra("tables", MODULES, installs=installs)
    return f"mirrors, queries and maintenance need {problem}" if problem else ""
