"""Plans the placement of existing blobs from the current drive states."""

from collections.abc import Mapping
from typing import NamedTuple

from services.objects.data import layout
from services.objects.data.blobs import redundancy_for_size
from services.objects.data.drive_set import DriveSet, fit_redundancy_to_drives
from services.objects.data.interface import Redundancy
from services.objects.records import Blob, DriveState


class RepairPlan(NamedTuple):
    """The repair plan for a blob: the moves or re-encoding to do in addition to rebuilding missing fragments."""

    moves: Mapping[int, int] = {}
    """Maps each drive that the blob leaves to its replacement."""
    recodes: bool = False
    """Whether the repair rewrites the whole blob across the current drives instead of moving fragments."""


IN_PLACE = RepairPlan()


class PlacementPlanner:
    """Plans on which drives each blob's fragments belong. It is valid until a drive's state changes."""

    def __init__(self, drives: DriveSet, usual: Redundancy, *, rebalances: bool = False) -> None:
        """Creates a planner that minimizes fragment moves or, if `rebalances`, seeks each blob's ideal drives."""
        self._drives = drives
        self._usual = usual
        self._states = {record.number: record.state for record in drives.drive_records}
        self._active = {number for number, state in self._states.items() if state is DriveState.ACTIVE}
        self.is_all_writable = all(map(drives.accepts_writes, self._active))
        # Full drives do not prevent rebalancing: they are a reason for it.
        self.rebalances = rebalances and drives.are_reachable(self._active)
        self._codes: dict[Redundancy, tuple[int, int]] = {}
        """The numbers of data and parity fragments that the active drives allow, for each redundancy setting."""

    def plan(self, blob: Blob) -> RepairPlan:
        if not blob.size:
            return IN_PLACE
        if self.is_all_writable and self._can_widen(blob):
            return RepairPlan(recodes=True)
        if not self._active.issuperset(blob.drives):
            return self._plan_evacuation(blob)
        return self._plan_rebalance(blob) if self.rebalances else IN_PLACE

    def _can_widen(self, blob: Blob) -> bool:
        """Returns whether re-encoding gives a blob more fragments per stripe, and no fewer parity fragments."""
        if (redundancy := redundancy_for_size(blob.size, self._usual)) not in self._codes:
            self._codes[redundancy] = fit_redundancy_to_drives(redundancy, len(self._active))
        data, parity = self._codes[redundancy]
        return data + parity > len(blob.drives) and parity >= len(blob.drives) - blob.data_shards

    def _plan_evacuation(self, blob: Blob) -> RepairPlan:
        """Returns the plan for a blob that uses lost or draining drives."""

        def is_draining(drive: int) -> bool:
            return self._states.get(drive) is DriveState.DRAINING

        leaving = sorted(set(blob.drives) - self._active, key=is_draining)
        # Candidates in the order that placement would choose for a new blob.
        _, order = self._drives.choose_drives(layout.placement_key(blob.id), Redundancy(1, len(self._active)))
        moves = dict(zip(leaving, [drive for drive in order if drive not in blob.drives], strict=False))
        left = leaving[len(moves) :]
        # Too few drives remain for the blob's code. A lost drive will probably be replaced, so recode only when
        # draining or if the blob would not survive another loss.
        if left and (any(map(is_draining, left)) or len(blob.drives) - len(left) <= blob.data_shards):
            return RepairPlan(recodes=True)
        return RepairPlan(moves)

    def _plan_rebalance(self, blob: Blob) -> RepairPlan:
        redundancy = Redundancy(blob.data_shards, len(blob.drives) - blob.data_shards)
        _, best = self._drives.choose_drives(layout.placement_key(blob.id), redundancy, even_full=True)
        if len(best) != len(blob.drives):
            return IN_PLACE
        olds = [drive for drive in blob.drives if drive not in best]
        news = [drive for drive in best if drive not in blob.drives]
        return RepairPlan({old: new for old, new in zip(olds, news, strict=True) if self._drives.accepts_writes(new)})
