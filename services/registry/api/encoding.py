"""Builds gRPC responses by concatenating cached, pre-encoded endpoints.

Each endpoint and each list is encoded on first use and cached until it changes. A protobuf message is a concatenation
of its fields (https://protobuf.dev/programming-guides/encoding), so a response is the encoded endpoints followed by the
freshness field.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from services.registry import limits
from services.registry.api.messages import endpoint_to_message, freshness_message
from services.registry.domain import fold_case
from services.registry.hidden_nodes import HiddenNodes
from services.registry.interface import CatalogueStaleness, Endpoint, ResponseTooLarge
from structures.lru_cache import LruCache
from structures.varint import encode_varint

LISTS_BYTES_MAX = 32 * 1024 * 1024
LIST_BYTES_MIN = 1024
"""Bytes charged per cached endpoint list on top of its size, so that empty lists cannot grow without limit."""
ENDPOINTS_MAX = 100_000
"""The maximum number of endpoints whose encoding is cached. Further ones are encoded on every use."""
ENDPOINTS_BYTES_MAX = 64 * 1024 * 1024
"""The maximum total size of the cached encodings of endpoints."""
WATCH_RESPONSE_BYTES_MAX = 512 * 1024
"""Maximum size of one watch response. A larger snapshot is split, so that other streams are served
between the parts.
"""


class InstanceFilter(NamedTuple):
    """A filter that selects instances by service, tags and health. An empty `service` matches all services."""

    service: str
    tags: tuple[str, ...]
    """The sorted tags that an instance must all have to match the filter."""
    passing_only: bool
    hidden_nodes: HiddenNodes = HiddenNodes()

    @staticmethod
    def normalized(service: str, tags: Iterable[str], *, passing_only: bool) -> "InstanceFilter":
        """Returns a normalized filter, so that equivalent requests have equal filters."""
        return InstanceFilter(fold_case(service), tuple(sorted(set(tags))), passing_only)

    def matches(self, endpoint: Endpoint) -> bool:
        if self.service and fold_case(endpoint.instance.service) != self.service:
            return False
        if self.hidden_nodes.includes(endpoint.instance.node):
            return False
        if self.passing_only and endpoint.health.severity:
            return False
        return not self.tags or set(self.tags).issubset(endpoint.instance.tags)


def _length_delimited_tag(number: int) -> bytes:
    return encode_varint(number << 3 | 2)


_LISTED = _length_delimited_tag(pb.ListInstancesResponse.ENDPOINTS_FIELD_NUMBER)
_LISTED_FRESHNESS = _length_delimited_tag(pb.ListInstancesResponse.FRESHNESS_FIELD_NUMBER)
_CHANGED = _length_delimited_tag(pb.WatchResponse.CHANGED_FIELD_NUMBER)
_REMOVED = _length_delimited_tag(pb.WatchResponse.REMOVED_FIELD_NUMBER)
_WATCH_FRESHNESS = _length_delimited_tag(pb.WatchResponse.FRESHNESS_FIELD_NUMBER)
_IS_SNAPSHOT = encode_varint(pb.WatchResponse.IS_SNAPSHOT_FIELD_NUMBER << 3) + b"\x01"


class ResponseEncoder:
    """Encodes endpoints and endpoint lists as protobuf and caches the results. Endpoints must be immutable."""

    def __init__(self) -> None:
        self._endpoints: dict[tuple[str, str], tuple[Endpoint, bytes]] = {}
        """Each cached endpoint and its encoding, by node and instance ID."""
        self._endpoint_bytes = 0
        self.lists = LruCache[InstanceFilter, tuple[Sequence[Endpoint], bytes]](LISTS_BYTES_MAX)
        """For each filter, the endpoints to which it was last applied and the encoding of the result."""

    def encode_endpoint(self, endpoint: Endpoint, *, caches: bool = True) -> bytes:
        """Returns an endpoint's length-prefixed protobuf encoding, without the field tag."""
        key = (endpoint.instance.node, endpoint.instance.id)
        cached = self._endpoints.get(key)
        if cached is not None:
            cached_endpoint, encoded = cached
            if cached_endpoint is endpoint:
                return encoded
        body = endpoint_to_message(endpoint).SerializeToString()
        encoded = encode_varint(len(body)) + body
        if caches:
            self.evict_endpoint(*key)
            if len(self._endpoints) < ENDPOINTS_MAX and self._endpoint_bytes + len(encoded) <= ENDPOINTS_BYTES_MAX:
                self._endpoints[key] = (endpoint, encoded)
                self._endpoint_bytes += len(encoded)
        return encoded

    def evict_endpoint(self, node: str, instance_id: str) -> None:
        cached = self._endpoints.pop((node, instance_id), None)
        if cached is not None:
            _, encoded = cached
            self._endpoint_bytes -= len(encoded)

    def clear(self) -> None:
        self._endpoints.clear()
        self._endpoint_bytes = 0
        self.lists.clear()

    def encode_list(
        self, selection: InstanceFilter, endpoints: Sequence[Endpoint], index: int, staleness: CatalogueStaleness
    ) -> bytes:
        """Encodes a ListInstancesResponse. Raises ResponseTooLarge."""
        cached_endpoints, encoded = self.lists.get(selection) or (None, b"")
        if cached_endpoints is not endpoints:
            pieces = (_LISTED + self.encode_endpoint(endpoint) for endpoint in endpoints if selection.matches(endpoint))
            listed = collect_up_to(pieces, limits.RESPONSE_BYTES_MAX)
            if listed is None:
                raise ResponseTooLarge(f"the response exceeds {limits.RESPONSE_BYTES_MAX} bytes; use Watch instead")
            encoded = b"".join(listed)
            self.lists.put(selection, (endpoints, encoded), LIST_BYTES_MIN + len(encoded))
        freshness = freshness_message(index, staleness).SerializeToString()
        return encoded + _LISTED_FRESHNESS + encode_varint(len(freshness)) + freshness

    def encode_delta(
        self, changed: Iterable[Endpoint], removed: Iterable[tuple[str, str]], index: int, staleness: CatalogueStaleness
    ) -> Iterator[bytes]:
        """Encodes changes lazily as one or more WatchResponses. Only the last one has the index."""
        keys = (pb.WatchResponse.Key(node=node, id=instance_id).SerializeToString() for node, instance_id in removed)
        pieces = chain(
            (_CHANGED + self.encode_endpoint(endpoint) for endpoint in changed),
            (_REMOVED + encode_varint(len(key)) + key for key in keys),
        )
        return _split_into_responses(pieces, b"", index, staleness)

    def encode_snapshot(
        self, endpoints: Iterable[Endpoint], index: int, staleness: CatalogueStaleness, *, caches: bool = True
    ) -> Iterator[bytes]:
        """Encodes all endpoints lazily as one or more WatchResponses."""
        pieces = (_CHANGED + self.encode_endpoint(endpoint, caches=caches) for endpoint in endpoints)
        return _split_into_responses(pieces, _IS_SNAPSHOT, index, staleness)


def collect_up_to(parts: Iterable[bytes], bytes_max: int) -> list[bytes] | None:
    """Returns the parts as a list, or None as soon as they exceed `bytes_max`."""
    collected = []
    for part in parts:
        bytes_max -= len(part)
        if bytes_max < 0:
            return None
        collected.append(part)
    return collected


def _split_into_responses(
    pieces: Iterable[bytes], head: bytes, index: int, staleness: CatalogueStaleness
) -> Iterator[bytes]:
    part = [head]
    size = 0
    for piece in pieces:
        if size and size + len(piece) > WATCH_RESPONSE_BYTES_MAX:
            yield b"".join(part)
            part = []
            size = 0
        part.append(piece)
        size += len(piece)
    freshness = freshness_message(index, staleness).SerializeToString()
    part.append(_WATCH_FRESHNESS + encode_varint(len(freshness)) + freshness)
    yield b"".join(part)
