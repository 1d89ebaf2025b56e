"""SORT and SORT_RO."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from services.cache.commands.hash_lookup import get_hash_for_read
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_float, parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, Reply, WrongType
from services.cache.protocol.reply_size import collect_reply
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
    is_alpha: bool = False
    start: int = 0
    count: int = -1
    """The count of the LIMIT option. A negative count means no limit."""
    get_patterns: list[bytes] = field(default_factory=list)
    """The patterns of the SORT command's GET options."""
    target: bytes | None = None
    """The STORE key, or None to return the result."""
    reads_expiring_hash: bool = False
    """Whether a BY or GET pattern has read a hash with expiring fields, making the result time-dependent."""


def _sort_command_keys(argv: Argv) -> list[bytes]:
    """Returns the source key and the STORE key, if any."""
    options = _parse_options(argv, stores=True)
    return [argv[1]] if options.target is None else [argv[1], options.target]


def _parse_options(argv: Argv, *, stores: bool) -> _SortOptions:
    options = _SortOptions()
    rest = list(argv[:1:-1])  # The arguments after the key, reversed so that `pop` returns them in order.
    while rest:
        option = rest.pop().upper()
        if option in (b"ASC", b"DESC"):
            options.is_descending = option == b"DESC"
        elif option == b"ALPHA":
            options.is_alpha = True
        elif option == b"LIMIT" and len(rest) > 1:
            options.start = parse_integer(rest.pop())
            options.count = parse_integer(rest.pop())
        elif option == b"BY" and rest:
            options.by = rest.pop()
        elif option == b"GET" and rest:
            options.get_patterns.append(rest.pop())
        elif option == b"STORE" and rest and stores:
            options.target = rest.pop()
        else:
            raise CommandError(SYNTAX)
    return options


@command("SORT", -2, "write denyoom", "generic", keys=(1, 1, 1), find_keys=_sort_command_keys)
@command("SORT_RO", -2, "readonly movablekeys", "generic", keys=(1, 1, 1))
def sort(session: Session, argv: Argv) -> Reply:
    """Sorts a list, set or sorted set, and returns or stores the result."""
    options = _parse_options(argv, stores=argv[0].upper() == b"SORT")
    # The option, if any, that reads other keys.
    if options.by is not None and b"*" in options.by:
        option = "BY"
    elif options.get_patterns:
        option = "GET"
    else:
        option = ""
    if option and session.is_in_cluster_mode:
        raise CommandError(f"ERR {option} option of SORT denied in Cluster mode.")
    user = session.modes.user
    if option and user is not None:
        can_read_all_keys = user.is_unrestricted or user.can_read_all_keys(argv)
        if not can_read_all_keys:
            session.node.requests.deny(session, argv, f"sort: {option} needs to read all keys")
            raise CommandError(f"ERR {option} option of SORT denied due to insufficient ACL permissions.")
    value = session.database.lookup(argv[1])
    elements = _sortable_elements(value)
    skips_sorting = options.by is not None and b"*" not in options.by
    if skips_sorting:
        # Set order is arbitrary, but the stored result must be the same on all replicas.
        if isinstance(value, SetValue) and (options.target is not None or not session.may_wait):
            elements.sort()
        elif options.is_descending and not isinstance(value, SetValue):
            elements.reverse()
    else:
        elements = _sort_elements(session, elements, options)
    start = max(options.start, 0)
    elements = elements[start:] if options.count < 0 else elements[start : start + options.count]
    results: list[bytes | None] = list(elements)
    if options.get_patterns:
        lookups = [_pattern_resolver(session, options, pattern) for pattern in options.get_patterns]
        results = collect_reply(session, (lookup(element) for element in elements for lookup in lookups))
    if options.target is None:
        return results
    stored = [element or b"" for element in results]
    session.database.replace(options.target, ListValue.from_elements(stored), "l", "sortstore")
    if options.reads_expiring_hash:  # A replica would see the expired fields that were hidden here.
        session.keyspace.rewrites.append((b"DEL", options.target))
        if stored:
            session.keyspace.rewrites.append((b"RPUSH", options.target, *stored))
    return len(results)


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


def _sort_elements(session: Session, elements: list[bytes], options: _SortOptions) -> list[bytes]:
    """Sorts elements by their own value or by the BY pattern's value, breaking ties by byte order."""
    weights: Sequence[bytes | None] = elements
    if options.by is not None:
        weights = collect_reply(session, map(_pattern_resolver(session, options, options.by), elements))
    if options.is_alpha:
        # Elements without a weight sort first.
        return _sort_by_weights([b"" if weight is None else b"+" + weight for weight in weights], elements, options)
    error_message = "ERR One or more scores can't be converted into double"
    numbers = [0.0 if weight is None else parse_float(weight or b"0", error_message) for weight in weights]
    return _sort_by_weights(numbers, elements, options)


def _sort_by_weights(weights: list[bytes] | list[float], elements: list[bytes], options: _SortOptions) -> list[bytes]:
    """Sorts by weight in short runs and merges them, because one long `sort` call would block heartbeats."""
    pairs: list[tuple[object, bytes]] = []
    for start in range(0, len(elements), _SORTED_RUN_LENGTH):
        end = start + _SORTED_RUN_LENGTH
        run = zip(weights[start:end], elements[start:end], strict=True)
        pairs += sorted(run, reverse=options.is_descending)
    pairs.sort(reverse=options.is_descending)
    return [element for _, element in pairs]


def _pattern_resolver(session: Session, options: _SortOptions, pattern: bytes) -> Callable[[bytes], bytes | None]:
    """Returns a function that looks up an element's value for a SORT BY or GET pattern, e.g. `user:*->name`."""
    if pattern == b"#":
        return lambda element: element
    key_prefix, star, after = pattern.partition(b"*")
    if not star:
        return lambda _: None
    key_suffix, arrow, hash_field = after.partition(b"->")
    if not hash_field:
        key_suffix = after
        arrow = b""

    def resolve(element: bytes) -> bytes | None:
        key = key_prefix + element + key_suffix
        value = session.database.lookup(key)
        if arrow:
            if type(value) is ExpiringHash:
                options.reads_expiring_hash = True
                value = get_hash_for_read(session, key, (hash_field,))
            return value.get(hash_field) if isinstance(value, Hash) else None
        return bytes(value) if isinstance(value, (bytes, bytearray)) else None

    return resolve
