"""How much more a blob may lose, when some drives did not take their shards."""

from collections import Counter
from collections.abc import Collection, Sequence
from enum import IntEnum

from services.objects.records import Drive


class Margin(IntEnum):
    """More is better."""

    NONE = 0
    DRIVE = 1
    """It survives the loss of one more drive, but not of every node or zone that it was placed to survive."""
    ENOUGH = 2


def margin(drives: Sequence[Drive], data_shards: int, lacking: Collection[int]) -> Margin:
    """The margin of a stripe that was placed on these drives."""
    left = [drive for drive in drives if drive.number not in lacking]
    if len(left) == len(drives):
        return Margin.ENOUGH
    if len(left) <= data_shards:
        return Margin.NONE
    return Margin.ENOUGH if _survived(left, data_shards) == _survived(drives, data_shards) else Margin.DRIVE


def _survived(drives: Sequence[Drive], data_shards: int) -> tuple[bool, bool]:
    """Whether any one node may be lost, and any one zone."""
    spare = len(drives) - data_shards
    nodes, zones = Counter(drive.node for drive in drives), Counter(drive.zone for drive in drives)
    return max(nodes.values()) <= spare, max(zones.values()) <= spare
