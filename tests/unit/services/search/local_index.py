"""An index with several shards in one process, which uses the engine as the replicated service does."""

from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.engine.interface import SearchIndex, SearchIndexes
from services.search.execution.groups import groups_to_expand
from services.search.execution.search import ShardSearch, merge_results
from services.search.mapping.documents import Document, index_entries, validate_document
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import merge_settings
from services.search.plan import Plan, ShardResult
from services.search.query.request import compile_search


def transmitted(message: Any, kind: Any) -> Any:
    return msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=kind)


class LocalIndex:
    def __init__(self, indexes: SearchIndexes, name: str, definition: dict[str, Any]) -> None:
        self.indexes = indexes
        self.name = name
        settings = merge_settings({}, definition.get("settings", {}))
        self.mapping = Mapping(settings, {}).merged(definition.get("mappings", {}))
        self.shards: list[SearchIndex] = []

    async def load(self, sources: list[Any], shards: int = 1) -> "LocalIndex":
        """Indexes the sources with their positions as IDs, in two commits."""
        documents = [Document(str(n), msgspec.json.encode(source), n) for n, source in enumerate(sources)]
        for document in documents:
            self.mapping = validate_document(self.mapping, document.source)
        for number in range(shards):
            shard = await self.indexes.open(f"{self.name}-{number}")
            self.shards.append(shard)
            changes = [(document.id, index_entries(self.mapping, document)) for document in documents[number::shards]]
            for half in (changes[::2], changes[1::2]):
                await shard.write(half.copy)
                await shard.commit(len(documents))
            await shard.close()
        return self

    async def delete(self, ids: list[str]) -> None:
        """Deletes documents in one commit."""
        for shard in self.shards:
            await shard.write(lambda: [(document_id, []) for document_id in ids])
            await shard.commit(shard.snapshot.watermark + len(ids))
            await shard.close()

    async def search(self, body: Any, alias_filter: Any = None) -> Any:
        plan = transmitted(compile_search(self.name, self.mapping, body, 1_720_000_000_000, alias_filter), Plan)
        results = await self._execute(plan)
        if groups := groups_to_expand(plan, results):
            seconds = await self._execute(replace(plan, groups=groups))
            results = [replace(first, groups=second.groups) for first, second in zip(results, seconds, strict=True)]
        response = merge_results(plan, transmitted(results, list[ShardResult]))
        return msgspec.json.decode(msgspec.json.encode(response))

    async def _execute(self, plan: Plan) -> list[ShardResult]:
        searches = [ShardSearch(shard.snapshot, self.mapping, plan) for shard in self.shards]
        return [await self.indexes.run(search.execute) for search in searches]
