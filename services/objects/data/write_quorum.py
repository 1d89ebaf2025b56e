"""Decides whether a write can be acknowledged although some drives did not store their fragments."""

from collections import Counter
from collections.abc import Collection, Sequence

from services.objects.records import Drive


def has_safe_redundancy(drives: Sequence[Drive], data_shards: int, lacking: Collection[int]) -> bool:
    """Returns whether a stripe without the fragments on the `lacking` drives still survives the loss of any one drive,
    node or zone, to the extent that the complete stripe would.
    """
    if not lacking:
        return True
    left = [drive for drive in drives if drive.number not in lacking]
    return len(left) > data_shards and _survives_node_and_zone_loss(left, data_shards) == _survives_node_and_zone_loss(
        drives, data_shards
    )


def _survives_node_and_zone_loss(drives: Sequence[Drive], data_shards: int) -> tuple[bool, bool]:
    """Returns whether the stripe survives the loss of any one node, and of any one zone."""
    spare = len(drives) - data_shards
    nodes = Counter(drive.node for drive in drives)
    zones = Counter(drive.zone for drive in drives)
    return max(nodes.values()) <= spare, max(zones.values()) <= spare
