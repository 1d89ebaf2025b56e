"""Orrery's version, in a module that is cheap to import."""

VERSION = "0.7.0"
"""Orrery's version, as in pyproject.toml; a constant because package metadata costs 20 ms to read at start."""
INCOMPATIBLE_VERSIONS = ("0.1.0", "0.5.0")
"""The versions whose replicas would diverge from those of this one. Releases 0.1 to 0.4 all report 0.1.0."""


def describe_incompatible_node(node: str) -> str:
    """Returns the error message for a running node that reports one of INCOMPATIBLE_VERSIONS."""
    return (
        f"{node} runs a release before 0.6, which cannot share a cluster with {VERSION}. Run `orrery down` and then "
        "`orrery up`. With containers or systemd, stop all nodes before you start any with this release."
    )
