"""The APIs that refresh and roll over indexes."""

import re
from typing import Any

from msgspec.structs import replace

from services.search.api.rest import EXPANSION_PARAMETERS, Call, RestApi
from services.search.api.stats import shard_totals
from services.search.catalog.model import Catalog, Index
from services.search.catalog.store import CatalogStore
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.options import Options, parse_seconds
from services.search.store.documents import DocumentStore
from services.search.store.record_reads import RecordReads

_SIZE = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,9})?) ?([kmgtp]?)b?")


def _shards(total: int, failed: int = 0) -> dict[str, Any]:
    return {"_shards": {"total": total, "successful": total - failed, "failed": failed}}


def _parse_bytes(text: str) -> float:
    if not (match := _SIZE.fullmatch(text.lower())):
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse the size [{text}]")
    return float(match[1]) * (1 << 10 * "bkmgtp".index(match[2] or "b"))


def _next_name(name: str) -> str:
    prefix, dash, number = name.rpartition("-")
    if not (dash and number.isascii() and number.isdecimal()):
        raise SearchError(ILLEGAL_ARGUMENT, f"index name [{name}] does not end with [-] and a number")
    return f"{prefix}-{int(number) + 1:06d}"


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
        targets = (await self._catalog.read()).resolve(index, call.caller, "write", call.expansion())
        return [key for each in targets for key in each.entry.shard_keys]

    async def refresh(self, call: Call, index: str = "") -> Any:
        failed = await self._documents.refresh(keys := await self._writable_shards(call, index))
        call.status = 503 if failed else 200
        return _shards(len(keys), failed)

    async def flush(self, call: Call, index: str = "") -> Any:
        """Only resolves the indexes: acknowledged writes are already durable, and no cache can be stale."""
        return _shards(len(await self._writable_shards(call, index)))

    async def force_merge(self, call: Call, index: str = "") -> Any:
        """Refreshes the indexes, which is the only visible effect in OpenSearch. Each node merges on its own."""
        call.options.choice("wait_for_completion", ("true",), "true")
        return await self.refresh(call, index)

    async def _evaluate(self, call: Call, index: Index, conditions: dict[str, Any]) -> dict[str, bool]:
        count, size = shard_totals((await self._reads.headers(index.shard_keys)).values())
        options = Options("conditions", conditions)
        results = {}
        for key, value in conditions.items():
            if value is None:
                raise options.error(f"option [{key}] must not be null")
            if key == "max_age":
                is_met = call.wall_ms() - index.created_ms >= parse_seconds(options.text(key)) * 1000
            elif key == "max_docs":
                is_met = count >= options.integer(key, 0, 0, 2**63 - 1)
            elif key == "max_size":
                is_met = size >= _parse_bytes(options.text(key))
            else:
                raise unsupported(f"the rollover condition [{key}]")
            results[f"[{key}: {value}]"] = is_met
        return results

    async def rollover(self, call: Call, index: str, name: str = "") -> Any:
        """Creates the next index of the alias `index` and makes it the write index, in one change of the catalog."""
        body = Options("rollover", call.json())
        conditions = body.object("conditions")
        is_dry_run = call.flag("dry_run")
        result = dict[str, Any]()

        async def edit(catalog: Catalog) -> None:
            call.caller.require("admin", index)
            if index in catalog.indexes:
                raise SearchError(ILLEGAL_ARGUMENT, f"the rollover target [{index}] is an index, not an alias")
            if (old := catalog.write_index(index, call.caller, "admin")) is None:
                raise SearchError(ILLEGAL_ARGUMENT, f"rollover target [{index}] does not exist")
            call.caller.require("admin", new_name := name or _next_name(old.name))
            new = await self._catalog.build(catalog, new_name, body.unread, call.caller, steps)
            if index in new.aliases:
                raise SearchError(ILLEGAL_ARGUMENT, f"a template or the request also defines the alias [{index}]")
            met = await self._evaluate(call, old, conditions)
            is_due = not is_dry_run and (not met or any(met.values()))
            result.update(acknowledged=is_due, shards_acknowledged=is_due, old_index=old.name, new_index=new_name)
            result.update(rolled_over=is_due, dry_run=is_dry_run, conditions=met)
            if is_due:
                aliases = dict(old.aliases)
                if (definition := aliases.pop(index)).get("is_write_index"):
                    aliases[index] = definition | {"is_write_index": False}
                catalog.indexes[old.name] = replace(old, aliases=aliases)
                catalog.indexes[new_name] = replace(new, aliases=new.aliases | {index: definition})

        steps = self._catalog.steps()
        await self._catalog.change(edit, steps)
        return result
