"""The common parts of `/v1/kv/`, `/v1/session/` and `/v1/txn`: grants, consistency modes and the JSON of entries."""

from base64 import b64encode
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from functools import partial

from cluster.clients.kv import prefix_end
from cluster.pipeline import Caller
from cluster.pipeline.permissions import Resource
from net.http import HttpError, Response
from services.registry.api.consul.fields import Json
from services.registry.api.consul.query import (
    ConsulQuery,
    check_datacenter,
    parse_read_options,
    reject_namespace_and_partition,
)
from services.registry.api.consul.reads import JSON, NO_LEADER, BodyBuilder, ReadResponder
from services.registry.interface import PermissionDenied, WatchTopic
from services.registry.keyvalue.records import Entry
from services.registry.keyvalue.replica import KeyValueReplica
from services.registry.keyvalue.sessions import SessionManager
from services.registry.keyvalue.store import KeyValueStore

KEY = "consul-key"
SESSION = "session"
"""The kinds of resources in grants. As in Consul, a grant for sessions names their node."""
KEY_BYTES_MAX = 16 * 1024
"""The maximum size of a key. It keeps the transaction that releases a lock within kv's request limit."""


@dataclass(slots=True)
class KeyValueHandler:
    """The base of the handlers of one request to the key-value store."""

    reading: ReadResponder
    store: KeyValueStore
    sessions: SessionManager
    caller: Caller

    @property
    def replica(self) -> KeyValueReplica:
        return self.store.replica

    def allows(self, action: str, resource: Resource, kind: str) -> bool:
        principal = self.caller.principal
        return principal is None or principal.allows(action, resource, kind)

    def require(self, action: str, name: str, kind: str) -> None:
        """Raises PermissionDenied unless the client may perform an action on a key or on a node's sessions."""
        if not self.allows(action, name, kind):
            raise self._deny(action, name, kind)

    def require_tree(self, action: str, prefix: str) -> None:
        """Raises PermissionDenied unless the client may perform an action on every key with a prefix."""
        start = prefix.encode()
        keys = (start, prefix_end(start)) if start else None
        if not self.allows(action, keys, KEY):
            raise self._deny(action, prefix, KEY)

    def _deny(self, action: str, name: str, kind: str) -> PermissionDenied:
        self.caller.deny(f"{action} {kind} {name!r}")
        permission = f"'{kind}:{action}' on \"{name}\""
        return PermissionDenied(f"Permission denied: token of '{self.caller.user}' lacks permission {permission}")

    def check_scope(self, query: ConsulQuery) -> None:
        """Raises HttpError for another namespace, partition or datacenter, and until the replica is loaded."""
        reject_namespace_and_partition(query)
        check_datacenter(query.get("datacenter") or query.get("dc"), self.reading.datacenter)
        self.reading.check_ready()

    async def begin_read(self, query: ConsulQuery, topic: WatchTopic | None) -> Sequence[tuple[str, str]]:
        """Waits for the requested consistency, and then blocks on `topic`. Returns the staleness headers."""
        options = parse_read_options(query, self.reading.datacenter)
        self.reading.check_ready()
        if options.stale:
            await self.store.wait_for_own_writes()
        elif self.store.catalogue.staleness.is_stale:
            raise HttpError(500, NO_LEADER)
        else:
            await self.store.catch_up()
        if topic is not None and options.index and self.replica.index(topic) <= options.index:
            wait = partial(self.store.wait_for_index, topic, options.index)
            await self.reading.blocking.wait_with(wait, options.wait_ns)
        return self.reading.staleness_headers(options)

    async def respond_with_list(
        self, query: ConsulQuery, topic: WatchTopic, key: Hashable, make: BodyBuilder
    ) -> Response:
        """Serves a blocking query with the result of `make`, which is cached by `key` and the topic's index."""
        headers = await self.begin_read(query, topic)
        pretty = "pretty" in query
        index, body = await self.reading.cached_body(topic, key, make, pretty=pretty, index_of=self.replica.index)
        return Response(200, body, JSON, (("x-consul-index", str(index)), *headers))


def check_key_size(key: str) -> None:
    """Raises HttpError (413) if a key is too long."""
    size = len(key.encode())
    if size > KEY_BYTES_MAX:
        raise HttpError(413, f"Key is too large ({size} > {KEY_BYTES_MAX} bytes)")


def entry_json(entry: Entry) -> dict[str, Json]:
    """Returns Consul's JSON object for an entry."""
    fields: dict[str, Json] = {
        "LockIndex": entry.lock_index,
        "Key": entry.key,
        "Flags": entry.flags,
        "Value": b64encode(entry.value).decode() if entry.value else None,
    }
    if entry.session:
        fields["Session"] = entry.session
    fields["CreateIndex"] = entry.create_index
    fields["ModifyIndex"] = entry.modify_index
    return fields
