"""The APIs that refresh and roll over indexes."""

import re
from typing import Any

from msgspec.structs import replace

from services.search.api.cat_table import UNIT_BYTES
from services.search.api.descriptions import shard_keys_of
from services.search.api.rest import Call, RestApi
from services.search.api.stats import shard_totals
from services.search.api.url_parameters import EXPANSION_PARAMETERS
from services.search.catalog.model import Catalog, Index
from services.search.catalog.store import CatalogStore
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.options import Options, parse_seconds
from services.search.store.documents import DocumentStore
from services.search.store.record_reads import RecordReads

_SIZE = re.compile(r"(?P<number>[0-9]{1,18}(?:\.[0-9]{1,9})?) ?(?P<unit>[kmgtp]?)b?")


def _shards(total: int, failed: int = 0) -> dict[str, Any]:
    return {"_shards": {"total": total, "successful": total - failed, "failed": failed}}


def _parse_bytes(text: str) -> float:
    if not (match := _SIZE.fullmatch(text.lower())):
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse the size [{text}]")
    return float(match["number"]) * UNIT_BYTES[match["unit"] or "b"]


def _next_name(name: str) -> str:
    prefix, dash, number = name.rpartition("-")
    if not (dash and number.isascii() and number.isdecimal()):
        raise SearchError(ILLEGAL_ARGUMENT, f"index name [{name}] does not end with [-] and a number")
    return f"{prefix}-{int(number) + 1:06d}"


def _move_write_alias(catalog: Catalog, alias: str, old: Index, new: Index) -> None:
    """Adds `new` to the catalog as the write index of an alias. An explicit write index keeps the alias for reads."""
    definition = old.aliases[alias]
    old_aliases = {name: body for name, body in old.aliases.items() if name != alias}
    if definition.get("is_write_index"):
        old_aliases[alias] = definition | {"is_write_index": False}
    catalog.indexes[old.name] = replace(old, aliases=old_aliases)
    catalog.indexes[new.name] = replace(new, aliases=new.aliases | {alias: definition})


class MaintenanceApi:
    """The operations on the shards of indexes."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, documents: DocumentStore, reads: RecordReads) -> None:
        self._catalog = catalog
        self._documents = documents
        self._reads = reads
        add = rest.add_operation
        add("indices.refresh", "GET POST", "/_refresh /{index}/_refresh", self.refresh, is_write=True)
        add("indices.flush", "GET POST", "/_flush /{index}/_flush", self.flush, "force wait_if_ongoing")
        merge = f"{EXPANSION_PARAMETERS} flush max_num_segments only_expunge_deletes primary_only wait_for_completion"
        add("indices.forcemerge", "POST", "/_forcemerge /{index}/_forcemerge", self.force_merge, merge)
        caches = f"{EXPANSION_PARAMETERS} fielddata fields file query request"
        add("indices.clear_cache", "POST", "/_cache/clear /{index}/_cache/clear", self.flush, caches, is_write=False)
        add("indices.rollover", "POST", "/{index}/_rollover /{index}/_rollover/{name}", self.rollover, "dry_run")

    async def _writable_shards(self, call: Call, index: str) -> list[bytes]:
        catalog = await self._catalog.read()
        targets = catalog.resolve(index, call.caller, "write", call.expansion())
        return shard_keys_of(target.entry for target in targets)

    async def refresh(self, call: Call, index: str = "") -> Any:
        keys = await self._writable_shards(call, index)
        failed = await self._documents.refresh(keys)
        call.status = 503 if failed else 200
        return _shards(len(keys), failed)

    async def flush(self, call: Call, index: str = "") -> Any:
        """Only resolves the indexes: acknowledged writes are already durable, and no cache can be stale."""
        keys = await self._writable_shards(call, index)
        return _shards(len(keys))

    async def force_merge(self, call: Call, index: str = "") -> Any:
        """Refreshes the indexes, which is the only visible effect in OpenSearch. Each node merges on its own."""
        call.options.choice("wait_for_completion", ("true",), "true")
        return await self.refresh(call, index)

    async def _evaluate(self, call: Call, index: Index, conditions: dict[str, Any]) -> dict[str, bool]:
        """Returns whether an index meets each rollover condition, by the condition's description."""
        headers = await self._reads.headers(index.shard_keys)
        totals = shard_totals(headers.values())
        options = Options("conditions", conditions)
        results = {}
        for key, value in conditions.items():
            if value is None:
                raise options.error(f"option [{key}] must not be null")
            if key == "max_age":
                age_ms = call.wall_ms() - index.created_ms
                is_met = age_ms >= parse_seconds(options.text(key)) * 1000
            elif key == "max_docs":
                is_met = totals.documents >= options.integer(key, 0, highest=2**63 - 1)
            elif key == "max_size":
                is_met = totals.size_bytes >= _parse_bytes(options.text(key))
            else:
                raise unsupported(f"the rollover condition [{key}]")
            results[f"[{key}: {value}]"] = is_met
        return results

    async def rollover(self, call: Call, index: str, name: str = "") -> Any:
        """Creates the next index of the alias `index` and makes it the write index, in one change of the catalog."""
        body = Options("rollover", call.json())
        conditions = body.object("conditions")
        is_dry_run = call.flag("dry_run")
        budget = self._catalog.budget()
        result: dict[str, Any] = {}

        async def edit(catalog: Catalog) -> None:
            call.caller.require("admin", index)
            if index in catalog.indexes:
                raise SearchError(ILLEGAL_ARGUMENT, f"the rollover target [{index}] is an index, not an alias")
            if (old := catalog.write_index(index, call.caller, "admin")) is None:
                raise SearchError(ILLEGAL_ARGUMENT, f"rollover target [{index}] does not exist")
            new_name = name or _next_name(old.name)
            call.caller.require("admin", new_name)
            new = await self._catalog.build(catalog, new_name, body.unread, call.caller, budget)
            if index in new.aliases:
                raise SearchError(ILLEGAL_ARGUMENT, f"a template or the request also defines the alias [{index}]")
            met_conditions = await self._evaluate(call, old, conditions)
            is_due = not conditions or any(met_conditions.values())
            rolls_over = is_due and not is_dry_run
            if rolls_over:
                _move_write_alias(catalog, index, old, new)
            result.update(
                acknowledged=rolls_over,
                shards_acknowledged=rolls_over,
                old_index=old.name,
                new_index=new_name,
                rolled_over=rolls_over,
                dry_run=is_dry_run,
                conditions=met_conditions,
            )

        await self._catalog.change(edit)
        return result
