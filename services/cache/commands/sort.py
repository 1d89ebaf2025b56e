"""SORT and SORT_RO."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from services.cache.arguments import parse_float, parse_integer
from services.cache.commands.hash_lookup import get_hash_for_read
from services.cache.commands.table import Argv, command
from services.cache.reply import SYNTAX, CommandError, Reply, WrongType
from services.cache.reply_size import collect_reply
from services.cache.session import Session
from services.cache.values.hash import ExpiringHash, Hash
from services.cache.values.list import ListValue
from services.cache.values.set import SetValue
from services.cache.values.sorted_set import SortedSet, member_of_entry

_SORTED_RUN_LENGTH = 100_000


@dataclass(slots=True)
class _SortOptions:
    by: bytes | None = None
    """The BY pattern. A pattern without `*` disables sorting."""
    is_descending: bool = False
    is_text: bool = False
    start: int = 0
    count: int = -1
    shown: list[bytes] = field(default_factory=list)
    """The patterns of the SORT command's GET options."""
    target: bytes | None = None
    reads_expiring_hash: bool = False
    """Whether a BY or GET pattern has read a hash with expiring fields, making the result time-dependent."""


def _sort_command_keys(argv: Argv) -> list[bytes]:
    """Returns the source key and the STORE key, if any."""
    order = _parse_options(argv, stores=True)
    return [argv[1]] if order.target is None else [argv[1], order.target]


def _parse_options(argv: Argv, *, stores: bool) -> _SortOptions:
    order = _SortOptions()
    rest = list(argv[:1:-1])
    while rest:
        option = rest.pop().upper()
        if option in (b"ASC", b"DESC"):
            order.is_descending = option == b"DESC"
        elif option == b"ALPHA":
            order.is_text = True
        elif option == b"LIMIT" and len(rest) > 1:
            order.start = parse_integer(rest.pop())
            order.count = parse_integer(rest.pop())
        elif option == b"BY" and rest:
            order.by = rest.pop()
        elif option == b"GET" and rest:
            order.shown.append(rest.pop())
        elif option == b"STORE" and rest and stores:
            order.target = rest.pop()
        else:
            raise CommandError(SYNTAX)
    return order


@command("SORT", -2, "write denyoom", "generic", keys=(1, 1, 1), find_keys=_sort_command_keys)
@command("SORT_RO", -2, "readonly movablekeys", "generic", keys=(1, 1, 1))
def sort(session: Session, argv: Argv) -> Reply:
    """Sorts a list, set or sorted set, and returns or stores the result."""
    order = _parse_options(argv, stores=argv[0].upper() == b"SORT")
    # The option, if any, that reads other keys.
    if order.by is not None and b"*" in order.by:
        option = "BY"
    elif order.shown:
        option = "GET"
    else:
        option = ""
    if option and session.is_in_cluster_mode:
        raise CommandError(f"ERR {option} option of SORT denied in Cluster mode.")
    if (
        option
        and session.user is not None
        and not (session.user.is_unrestricted or session.user.can_read_all_keys(argv))
    ):
        session.node.requests.deny(session, argv, f"sort: {option} needs to read all keys")
        raise CommandError(f"ERR {option} option of SORT denied due to insufficient ACL permissions.")
    value = session.database.lookup(argv[1])
    elements = _sortable_elements(value)
    if order.by is not None and b"*" not in order.by:
        # Set order is arbitrary, but the stored result must be the same on all replicas.
        if isinstance(value, SetValue) and (order.target is not None or not session.may_wait):
            elements.sort()
        elif order.is_descending and not isinstance(value, SetValue):
            elements.reverse()
    else:
        elements = _sort_elements(session, elements, order)
    start = max(order.start, 0)
    elements = elements[start:] if order.count < 0 else elements[start : start + order.count]
    found: list[bytes | None] = list(elements)
    if order.shown:
        lookups = [_pattern_resolver(session, order, pattern) for pattern in order.shown]
        found = collect_reply(session, (lookup(element) for element in elements for lookup in lookups))
    if order.target is None:
        return found
    stored = [element or b"" for element in found]
    session.database.replace(order.target, ListValue.from_elements(stored), "l", "sortstore")
    if order.reads_expiring_hash:  # A replica would see the expired fields that were hidden here.
        session.keyspace.rewrites.append((b"DEL", order.target))
        if stored:
            session.keyspace.rewrites.append((b"RPUSH", order.target, *stored))
    return len(found)


def _sortable_elements(value: object) -> list[bytes]:
    match value:
        case None:
            return []
        case ListValue():
            return list(value)
        case SetValue():
            return value.keys()
        case SortedSet():
            return list(map(member_of_entry, value.entries()))
    raise WrongType


def _sort_elements(session: Session, elements: list[bytes], order: _SortOptions) -> list[bytes]:
    """Sorts elements by their own value or by the BY pattern's value, breaking ties by byte order."""
    weights: Sequence[bytes | None] = elements
    if order.by is not None:
        weights = collect_reply(session, map(_pattern_resolver(session, order, order.by), elements))
    if order.is_text:
        # Elements without a weight sort first.
        return _sort_by_weights([b"" if weight is None else b"+" + weight for weight in weights], elements, order)
    error_message = "ERR One or more scores can't be converted into double"
    numbers = [0.0 if weight is None else parse_float(weight or b"0", error_message) for weight in weights]
    return _sort_by_weights(numbers, elements, order)


def _sort_by_weights(weights: list[bytes] | list[float], elements: list[bytes], order: _SortOptions) -> list[bytes]:
    """Sorts by weight in short runs and merges them, because one long `sort` call would block heartbeats."""
    pairs: list[tuple[object, bytes]] = []
    for start in range(0, len(elements), _SORTED_RUN_LENGTH):
        run = zip(
            weights[start : start + _SORTED_RUN_LENGTH], elements[start : start + _SORTED_RUN_LENGTH], strict=True
        )
        pairs += sorted(run, reverse=order.is_descending)
    pairs.sort(reverse=order.is_descending)
    return [element for _, element in pairs]


def _pattern_resolver(session: Session, order: _SortOptions, pattern: bytes) -> Callable[[bytes], bytes | None]:
    """Returns a function that looks up an element's value for a SORT BY or GET pattern, e.g. `user:*->name`."""
    if pattern == b"#":
        return lambda element: element
    before, star, after = pattern.partition(b"*")
    if not star:
        return lambda _: None
    key_end, arrow, name = after.partition(b"->")
    if not name:
        key_end = after
        arrow = b""

    def resolve(element: bytes) -> bytes | None:
        key = before + element + key_end
        value = session.database.lookup(key)
        if arrow:
            if type(value) is ExpiringHash:
                order.reads_expiring_hash = True
                value = get_hash_for_read(session, key, (name,))
            return value.get(name) if isinstance(value, Hash) else None
        return bytes(value) if isinstance(value, (bytes, bytearray)) else None

    return resolve
