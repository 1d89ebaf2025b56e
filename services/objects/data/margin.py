"""Whether data is safe enough to be acknowledged, when some drives did not take their shards."""

from collections import Counter
from collections.abc import Collection, Sequence

from services.objects.records import Drive


def has_margin(drives: Sequence[Drive], data_shards: int, lacking: Collection[int]) -> bool:
    """Whether a stripe that was placed on these drives still survives the loss of any one drive, node or zone, as far
    as it would with all of its shards.
    """
    if not lacking:
        return True
    left = [drive for drive in drives if drive.number not in lacking]
    return len(left) > data_shards and _survived(left, data_shards) == _survived(drives, data_shards)


def _survived(drives: Sequence[Drive], data_shards: int) -> tuple[bool, bool]:
    """Whether any one node may be lost, and any one zone."""
    spare = len(drives) - data_shards
    nodes, zones = Counter(drive.node for drive in drives), Counter(drive.zone for drive in drives)
    return max(nodes.values()) <= spare, max(zones.values()) <= spare
