"""Decides an environment for a cluster that has not started."""

from orrery.project.environment import MARKER, Environment
from plugin.local.state import ClusterDirectory, ClusterState, NodeState


def decide(project, cluster, services=("cache",)):
    """Returns the variables that a command gets, given the cluster's."""
    state = ClusterState("127.0.0.1", 7000, "small", "", {f"{name}-1": NodeState(name) for name in services})
    values = Environment(ClusterDirectory("unused"), state, project, cluster).values
    del values[MARKER]
    return values
