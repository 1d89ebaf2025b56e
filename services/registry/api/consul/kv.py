"""`/v1/kv/`: reads and writes of keys, with check-and-set and locks."""

from collections.abc import Iterable, Iterator
from urllib.parse import unquote, urlencode

from net.http import HttpError, Request, Response
from services.registry.api.consul.fields import UINT64_MAX, Json
from services.registry.api.consul.keyvalue import KEY, KeyValueHandler, check_key_size, entry_json
from services.registry.api.consul.query import ConsulQuery
from services.registry.api.consul.reads import JSON, LazyItems, encode_json
from services.registry.interface import WatchTopic, WatchTopicKind
from services.registry.keyvalue.records import Entry
from services.registry.keyvalue.transaction import Transaction

_SANDBOX = ("content-security-policy", "sandbox")
"""Keeps a browser from running a stored value as a page of this origin."""


class KvHandler(KeyValueHandler):
    """Serves `/v1/kv/`."""

    async def get(self, key: str, query: ConsulQuery) -> Response:
        if "keys" in query or "recurse" in query:
            return await self._list(key, query)
        _require_key(key)
        self.require("read", key, KEY)
        topic = WatchTopic(WatchTopicKind.KEY, key)
        headers = await self.begin_read(query, topic)
        headers = (("x-consul-index", str(self.replica.index(topic))), *headers)
        entry = self.replica.entries.get(key)
        if entry is None:
            return Response(404, b"", headers=headers)
        if "raw" in query:
            return Response(200, entry.value, "text/plain", (*headers, _SANDBOX))
        return Response(200, encode_json([entry_json(entry)], pretty="pretty" in query), JSON, headers)

    async def _list(self, prefix: str, query: ConsulQuery) -> Response:
        topic = WatchTopic(WatchTopicKind.KEY_PREFIX, prefix)
        is_keys_only = "keys" in query
        separator = query.get("separator" if "separator" in query else "seperator")  # Consul accepts both.

        def make() -> LazyItems:
            entries = self.replica.list_entries(prefix)
            readable = (entry for entry in entries if self.allows("read", entry.key, KEY))
            if is_keys_only:
                return LazyItems(_key_items(readable, prefix, separator), value_field="Key")
            return LazyItems(map(entry_json, readable))

        response = await self.respond_with_list(query, topic, (is_keys_only, separator), make)
        is_empty = response.body in (b"[]", b"[]\n")
        is_root_listing = is_keys_only and not prefix
        return Response(404, b"", headers=response.headers) if is_empty and not is_root_listing else response

    async def put(self, http: Request, key: str, query: ConsulQuery) -> Response:
        _require_key(key)
        _require_utf8(http.target)
        _reject_conflicting_flags(query, "cas", "acquire", "release")
        flags = _parse_unsigned(query, "flags")
        index = _parse_unsigned(query, "cas")
        value = http.body
        self.require("write", key, KEY)

        def evaluate(transaction: Transaction) -> bool:
            if "cas" in query:
                return transaction.check_and_set(key, value, flags, index) is not None
            if "release" in query:
                return transaction.unlock(key, value, flags, query.get("release")) is not None
            if "acquire" in query:
                if transaction.is_delayed(key):
                    return False
                return transaction.lock(key, value, flags, query.get("acquire")) is not None
            transaction.overwrite(key, value, flags)
            return True

        self.check_scope(query)
        is_done, _ = await self.store.execute(evaluate)
        return Response(200, encode_json(is_done, pretty="pretty" in query), JSON)

    async def delete(self, key: str, query: ConsulQuery) -> Response:
        _reject_conflicting_flags(query, "recurse", "cas")
        if "recurse" in query:
            self.require_tree("write", key)
        else:
            _require_key(key)
            self.require("write", key, KEY)
        index = _parse_unsigned(query, "cas")

        def evaluate(transaction: Transaction) -> bool:
            if "cas" in query:
                return transaction.check_and_delete(key, index)
            if "recurse" in query:
                transaction.delete_tree(key)
            else:
                transaction.delete(key)
            return True

        self.check_scope(query)
        is_done, _ = await self.store.execute(evaluate)
        return Response(200, encode_json(is_done, pretty="pretty" in query), JSON)


def _key_items(entries: Iterable[Entry], prefix: str, separator: str) -> Iterator[dict[str, Json] | None]:
    """Yields the keys, each up to its first separator after the prefix. It yields None instead of a duplicate."""
    previous = None
    for entry in entries:
        key = entry.key
        if separator and (position := key.find(separator, len(prefix))) >= 0:
            key = key[: position + len(separator)]
        yield None if key == previous else {"Key": key}
        previous = key


def _require_key(key: str) -> None:
    if not key:
        raise HttpError(400, "Missing key name")
    check_key_size(key)


def _require_utf8(target: str) -> None:
    """Raises HttpError (400) for a path with invalid bytes, which decoding would replace with one character."""
    try:
        unquote(target.partition("?")[0], errors="strict")
    except UnicodeDecodeError:
        raise HttpError(400, "Invalid key: it is not UTF-8") from None


def _reject_conflicting_flags(query: ConsulQuery, *flags: str) -> None:
    if sum(flag in query for flag in flags) > 1:
        parameters = urlencode(sorted(query.values.items()), doseq=True)
        raise HttpError(400, f"Conflicting flags: {parameters}")


def _parse_unsigned(query: ConsulQuery, name: str) -> int:
    """Returns a parameter as a 64-bit integer, or 0 if it is absent. Raises HttpError (500, as in Consul)."""
    if name not in query:
        return 0
    text = query.get(name)
    if not (text.isascii() and text.isdigit()):
        raise HttpError(500, f'strconv.ParseUint: parsing "{text}": invalid syntax')
    digits = text.lstrip("0") or "0"
    if len(digits) > len(str(UINT64_MAX)) or int(digits) > UINT64_MAX:
        raise HttpError(500, f'strconv.ParseUint: parsing "{text}": value out of range')
    return int(digits)
