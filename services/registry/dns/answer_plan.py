"""Precomputed DNS answers, and the random ordering of their records for each response.

An `AnswerPlan` is the catalogue's answer for one name and type. Its records are `AnswerRecord`s. For a large service,
they are encoded only when they are selected.
"""

import struct
from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import TypeAlias, TypeVar, overload

from runtime import Randomness
from services.registry.dns import wire
from services.registry.dns.names import node_name, parse_host, parse_ip, synthetic_name_for_address
from services.registry.dns.wire import QUESTION_POINTER, RCODE_NOERROR, RCODE_NXDOMAIN, RCODE_REFUSED, SRV_TARGET_OFFSET
from services.registry.domain import Health
from services.registry.interface import Endpoint, WatchTopic

K = TypeVar("K")
PRIORITY = 1
"""The priority of all SRV records, as in Consul."""
WEIGHT_MAX = 65_535
DRAWS_PER_PICK_MAX = 4
"""Maximum weighted random draws per selected DNS record, including draws that repeat a record. After the draws are used
up, the remaining records follow in uniformly random order.
"""


@dataclass(slots=True)
class AnswerRecord:
    """An answer record and its associated records. Never modified, but not frozen: constructing ten thousand frozen
    instances triples the response time for a large service.
    """

    record: bytes
    """The record in wire format. Its pointers refer only to the question, so it is valid at any offset."""
    weight: int = 1
    """The record's relative probability of being listed first in a response."""
    target_at: int = 0
    """The offset in `record` of the target name, which is the owner name of `following` and `additional`."""
    following: tuple[bytes, ...] = ()
    """The address records of a CNAME's target, without owner names. They follow `record` in the answer section."""
    additional: tuple[bytes, ...] = ()
    """Records for the additional section, without owner names. They save the client a query."""
    is_alias: bool = False
    """Whether it is a CNAME, which must be the only record of its name (RFC 2181, section 10.1)."""


class LazyAnswerRecords(Sequence[AnswerRecord]):
    """A sequence of DNS answer records that are built on access, because a response uses only a few of them."""

    __slots__ = ("_build", "_records", "weights")

    def __init__(self, weights: Mapping[K, int], make: Callable[[K, int], AnswerRecord]) -> None:
        """Creates a sequence whose records `make(key, weight)` builds on demand from the items of `weights`."""
        keys = list(weights)
        self.weights: Sequence[int] = list(weights.values())
        self._build: Callable[[int], AnswerRecord] = lambda index: make(keys[index], self.weights[index])
        self._records: list[AnswerRecord | None] = [None] * len(keys)
        """The records, with None for each one that has not been built yet."""

    def __len__(self) -> int:
        return len(self._records)

    @overload
    def __getitem__(self, index: int) -> AnswerRecord: ...

    @overload
    def __getitem__(self, index: slice) -> list[AnswerRecord]: ...

    def __getitem__(self, index: int | slice) -> AnswerRecord | list[AnswerRecord]:
        if isinstance(index, slice):
            return [self[position] for position in range(*index.indices(len(self)))]
        record = self._records[index]
        if record is None:
            record = self._records[index] = self._build(index)
        return record


Dependencies = tuple[tuple[WatchTopic, int], ...]
"""The parts of the catalogue that a cached DNS answer depends on, with their change indexes."""


@dataclass(frozen=True, slots=True)
class AnswerPlan:
    """The precomputed records from which responses for one DNS name and record type are built."""

    rcode: int
    choices: Sequence[AnswerRecord] = ()
    """The candidate answer records. If there are none, the SOA is sent for negative caching (RFC 2308)."""
    is_authoritative: bool = True
    may_be_partial: bool = False
    """Whether a subset of the records is a valid answer, as with instances of a service."""
    has_aliases: bool = False
    weights: Sequence[int] = ()
    """The cumulative weights of `choices`, or empty if all weights are equal."""
    dependencies: Dependencies = ()
    is_kept: bool = False
    """Whether the plan may be cached. Plans for nonexistent names are not, because their number is unbounded."""


NAME_ERROR = AnswerPlan(RCODE_NXDOMAIN)
REFUSAL = AnswerPlan(RCODE_REFUSED, is_authoritative=False)
EMPTY = AnswerPlan(RCODE_NOERROR)


@dataclass(frozen=True, slots=True)
class NameSuffixes:
    """The wire-format suffixes of node names and address names."""

    node: bytes
    address: bytes


def weight_of(endpoint: Endpoint) -> int:
    """Returns an instance's weight for its current health."""
    weights = endpoint.instance.weights
    weight = weights.passing if endpoint.health is Health.PASSING else weights.warning
    if 0 <= weight <= WEIGHT_MAX:  # The usual case needs no calls.
        return weight
    return min(max(weight, 0), WEIGHT_MAX)


def address_records(endpoints: Iterable[Endpoint], size: int, ttl_s: int) -> LazyAnswerRecords:
    """Returns one A (`size` 4) or AAAA (`size` 16) record per address, with its instances' total weight."""
    weights: dict[bytes, int] = {}
    for endpoint in endpoints:
        packed = parse_ip(endpoint.instance.address or endpoint.node.address)
        if packed is not None and len(packed) == size:
            weights[packed] = weights.get(packed, 0) + weight_of(endpoint)

    def build_record(packed: bytes, weight: int) -> AnswerRecord:
        record = QUESTION_POINTER + wire.address_record(packed, ttl_s)
        return AnswerRecord(record, min(weight, WEIGHT_MAX))

    return LazyAnswerRecords(weights, build_record)


def host_name_weights(endpoints: Iterable[Endpoint]) -> dict[bytes, int]:
    """Returns the total weight of each endpoint address that is a host name rather than an IP address."""
    weights: dict[bytes, int] = {}
    for endpoint in endpoints:
        address = endpoint.instance.address or endpoint.node.address
        if parse_ip(address) is not None:
            continue
        host = parse_host(address)
        if host is not None:
            weights[host] = weights.get(host, 0) + weight_of(endpoint)
    return weights


SrvInputs: TypeAlias = tuple[str, str, str, int, int]
"""The inputs of an SRV record: (instance address, node name, node address, port, weight).

The node's fields are empty if the instance has its own address.
"""


def srv_records(endpoints: Iterable[Endpoint], suffixes: NameSuffixes, ttl_s: int) -> LazyAnswerRecords:
    """Returns an SRV record for each address and port, with an additional record for the address."""
    weights: dict[SrvInputs, int] = {}
    for endpoint in endpoints:
        instance = endpoint.instance
        node = endpoint.node
        weight = weight_of(endpoint)
        if instance.address:
            if parse_ip(instance.address) is None and parse_host(instance.address) is None:
                continue
            inputs = (instance.address, "", "", instance.port, weight)
        else:
            if parse_ip(node.address) is None:
                # Without an IP address, both the host name and the node's DNS name must be valid.
                if parse_host(node.address) is None:
                    continue
                if node_name(node.name, suffixes.node) is None:
                    continue
            inputs = ("", node.name, node.address, instance.port, weight)
        # Merge instances with identical records: an RRset has no duplicates (RFC 2181, section 5).
        weights[inputs] = weight

    def build_record(inputs: SrvInputs, weight: int) -> AnswerRecord:
        target, packed = _srv_target(inputs, suffixes)
        _, _, _, port, _ = inputs
        record = QUESTION_POINTER + wire.srv_record(PRIORITY, weight, port & 0xFFFF, target, ttl_s)
        target_at = len(QUESTION_POINTER) + SRV_TARGET_OFFSET
        additional = () if packed is None else (wire.address_record(packed, ttl_s),)
        return AnswerRecord(record, weight, target_at, additional=additional)

    return LazyAnswerRecords(weights, build_record)


def _srv_target(inputs: SrvInputs, suffixes: NameSuffixes) -> tuple[bytes, bytes | None]:
    """Returns the target of an SRV record, and its address if known.

    As in Consul, the target of an instance with its own address is the hex-encoded address name, or the host name if
    the address is one. Otherwise the target is the instance's node.
    """
    address, node, node_address, _, _ = inputs
    packed = parse_ip(address or node_address)
    if not address:
        name: bytes | None = node_name(node, suffixes.node)
    elif packed is None:
        name = parse_host(address)
    else:
        name = None
    if name is not None:
        return name, packed
    assert packed is not None, inputs
    return synthetic_name_for_address(packed, suffixes.address), packed


def cumulative_weights(choices: Sequence[AnswerRecord]) -> Sequence[int]:
    """Returns the cumulative weights, or an empty sequence if all weights are equal."""
    weights = choices.weights if isinstance(choices, LazyAnswerRecords) else [choice.weight for choice in choices]
    return list(accumulate(weights)) if len(set(weights)) > 1 else ()


def sample_distinct_indexes(size: int, count: int, random: Randomness) -> list[int]:
    """Returns `count` distinct indexes from `range(size)`, in uniformly random order.

    This is a partial Fisher-Yates shuffle. It stores only the moved indexes, so it is O(count). The modulo bias of 32
    random bits is below one in a hundred thousand.
    """
    count = min(count, size)
    if size < 2:
        return list(range(count))
    moved: dict[int, int] = {}
    order: list[int] = []
    draws = struct.unpack(f">{count}I", random.bytes(4 * count))
    for position, draw in enumerate(draws):
        chosen = position + draw % (size - position)
        order.append(moved.get(chosen, chosen))
        moved[chosen] = moved.get(position, position)
    return order


def sample_weighted(bounds: Sequence[int], count: int, random: Randomness) -> list[int]:
    """Returns `count` indexes by weighted sampling without replacement. Indexes with zero weight come last.

    A client that takes the first address therefore follows the weights, although A records carry none. `bounds` are the
    cumulative weights. O(count log n), and O(n) when most indexes are selected.
    """
    count = min(count, len(bounds))
    total = bounds[-1]
    picked: dict[int, None] = {}
    if total:
        tries = DRAWS_PER_PICK_MAX * count
        for draw in struct.unpack(f">{tries}Q", random.bytes(8 * tries)):
            picked[bisect_right(bounds, draw % total)] = None
            if len(picked) == count:
                break
    order = list(picked)
    if len(order) == count:
        return order
    # The draws are used up. An index has zero weight if its bound equals the previous one.
    unpicked = [index for index in range(len(bounds)) if index not in picked]
    previous_bounds = [0, *bounds]
    weighted = [index for index in unpicked if bounds[index] != previous_bounds[index]]
    positions = sample_distinct_indexes(len(weighted), count - len(order), random)
    order += [weighted[position] for position in positions]
    if len(order) < count:
        weightless = [index for index in unpicked if bounds[index] == previous_bounds[index]]
        positions = sample_distinct_indexes(len(weightless), count - len(order), random)
        order += [weightless[position] for position in positions]
    return order
