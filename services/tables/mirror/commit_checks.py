"""The catalog's checks that make mirrors exactly-once and snapshot expiry safe. They apply to every client.

A mirror's snapshot names the offsets at which its records start and end. The start must equal the table property
`orrery.offsets`, which the same commit sets to the end. A repeated or stale commit therefore fails, even if its
writer has rebased it on the newest snapshot. Unlike a snapshot summary, the property survives snapshot expiry.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec

from runtime.decode_errors import DECODE_ERRORS
from services.tables.errors import BAD_REQUEST, COMMIT_FAILED, CatalogError, require
from services.tables.metadata.table import MAIN, TableBuilder
from services.tables.metadata.updates import RemoveSnapshotRef, RemoveSnapshots, SetSnapshotRef

OFFSETS_PROPERTY = "orrery.offsets"
START_OFFSETS = "orrery.start-offsets"
END_OFFSETS = "orrery.end-offsets"
OFFSETS_CHARACTERS_MAX = 1 << 20
_Natural = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
_decoder = msgspec.json.Decoder(dict[_Natural, _Natural])


def parse_offsets(text: str) -> dict[int, int]:
    """Parses a JSON object that maps each partition to its next offset. Raises CatalogError."""
    require(len(text) <= OFFSETS_CHARACTERS_MAX, f"Offsets may have at most {OFFSETS_CHARACTERS_MAX} characters")
    try:
        return _decoder.decode(text)
    except (*DECODE_ERRORS, UnicodeError):
        raise CatalogError(BAD_REQUEST, 'Offsets must be a JSON object such as {"0": 42}') from None


def format_offsets(offsets: Mapping[int, int]) -> str:
    """Formats offsets for a table property or a snapshot summary."""
    return msgspec.json.encode(dict(sorted(offsets.items()))).decode()


def advance_offsets(table: TableBuilder, stored: str) -> None:
    """Checks the snapshots that a commit has added against the offsets `stored` before it. Raises CatalogError."""
    for snapshot in table.added_snapshots.values():
        summary = snapshot.summary or {}
        if START_OFFSETS not in summary and END_OFFSETS not in summary:
            continue
        start = parse_offsets(summary.get(START_OFFSETS, ""))
        end = parse_offsets(summary.get(END_OFFSETS, ""))
        is_forward = all(end.get(partition, -1) >= offset for partition, offset in start.items())
        require(is_forward, f"{END_OFFSETS} must not be lower than {START_OFFSETS}")
        stale = f"Cannot commit: {START_OFFSETS} differs from the table property {OFFSETS_PROPERTY}"
        require(start == parse_offsets(stored), stale, COMMIT_FAILED)
        main = table.metadata.refs.get(MAIN)
        is_current = main is not None and main.snapshot_id == snapshot.snapshot_id
        require(is_current, f"A snapshot with {START_OFFSETS} must become the table's current snapshot")
        table.metadata.properties[OFFSETS_PROPERTY] = format_offsets(end)


def protect_references(table: TableBuilder, updates: Sequence[object]) -> None:
    """Raises CatalogError if `updates` would remove the snapshot of a branch or tag that they do not name.

    No requirement can assert that a reference was not created after the client selected the snapshots to expire.
    """
    removed = {number for each in updates if isinstance(each, RemoveSnapshots) for number in each.snapshot_ids}
    named = {each.ref_name for each in updates if isinstance(each, RemoveSnapshotRef | SetSnapshotRef)}
    for name, ref in table.metadata.refs.items():
        is_lost = ref.snapshot_id in removed and name not in named
        require(not is_lost, f"Cannot remove snapshot {ref.snapshot_id}, which {name} references", COMMIT_FAILED)
