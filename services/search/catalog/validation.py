"""The rules and limits that every change of the catalog must satisfy."""

from collections.abc import Iterable

import msgspec

from services.search.catalog.model import BLOCKS, Catalog, Index
from services.search.errors import ILLEGAL_ARGUMENT, SearchError

SHARDS_TOTAL_MAX = 1000
TEMPLATES_MAX = 1000
ALIASES_MAX = 1000
ENTRY_BYTES_MAX = 1 << 20
"""The encoded size of one index or template."""
CHANGE_BYTES_MAX = 8 << 20
"""The encoded size of the entries of one change, which is one entry of the Raft log."""


def validate_catalog(catalog: Catalog) -> None:
    """Raises SearchError if the catalog exceeds a limit, or if its aliases conflict."""
    indexes = catalog.indexes.values()
    shard_count = sum(int(index.settings["number_of_shards"]) for index in indexes)
    if shard_count > SHARDS_TOTAL_MAX:
        raise SearchError("validation_exception", f"the cluster can have at most {SHARDS_TOTAL_MAX} shards")
    alias_count = sum(len(index.aliases) for index in indexes)
    if len(catalog.templates) > TEMPLATES_MAX or alias_count > ALIASES_MAX:
        raise SearchError("validation_exception", f"the limits are {TEMPLATES_MAX} templates and {ALIASES_MAX} aliases")

    aliases_with_write_index: set[str] = set()
    for index in indexes:
        for alias, definition in index.aliases.items():
            if alias in catalog.indexes:
                reason = f"an index and an alias cannot both be named [{alias}]"
                raise SearchError("invalid_alias_name_exception", reason)
            if not definition.get("is_write_index"):
                continue
            if alias in aliases_with_write_index:
                raise SearchError("illegal_state_exception", f"alias [{alias}] has more than one write index")
            aliases_with_write_index.add(alias)


def reject_blocked_change(old: Index, new: Index | None) -> None:
    """Raises SearchError if a block forbids the change of an index, or its deletion if `new` is None."""
    if new is not None and new.blocks != old.blocks:
        return  # Otherwise a block could never be removed.
    for name in old.blocks:
        is_allowed_deletion = new is None and name == "read_only_allow_delete"
        if "metadata_write" in BLOCKS[name].levels and not is_allowed_deletion:
            raise BLOCKS[name].error(old.name)


def encoded_bytes(entries: Iterable[object]) -> int:
    """Returns the encoded size of valid entries."""
    return sum(len(msgspec.msgpack.encode(entry)) for entry in entries)


class ChangeSize:
    """Limits the size of a change, which contains each changed index or template whole."""

    def __init__(self) -> None:
        self.total_bytes = 0

    def add(self, name: str, entry: object) -> msgspec.Raw:
        """Counts an entry and returns its encoding. Raises SearchError if the entry or the change is too large."""
        try:
            encoded = msgspec.msgpack.encode(entry)
        except OverflowError:
            raise SearchError(ILLEGAL_ARGUMENT, "an integer in the definition exceeds 64 bits") from None
        if len(encoded) > ENTRY_BYTES_MAX:
            raise SearchError(
                ILLEGAL_ARGUMENT,
                f"the definition of [{name}] exceeds {ENTRY_BYTES_MAX} bytes; reduce its mappings, settings or aliases",
            )
        self.total_bytes += len(encoded)
        if self.total_bytes > CHANGE_BYTES_MAX:
            raise SearchError(
                ILLEGAL_ARGUMENT,
                f"the definitions of the changed indexes, including their mappings, exceed {CHANGE_BYTES_MAX} bytes "
                "together; nothing was changed, so split the request into several with fewer indexes each",
            )
        return msgspec.Raw(encoded)
