"""Commands for unordered sets."""

from collections.abc import Iterable, Sequence
from itertools import chain

from services.cache.commands.numkeys import numkeys_extractor, parse_limit, parse_numkeys
from services.cache.commands.sampling import parse_sample_count, sample_members
from services.cache.commands.scans import parse_cursor, scan_collection
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, Reply, SetReply
from services.cache.protocol.reply_size import collect_reply
from services.cache.values.set import LOOKUP_SIZE_RATIO, SetValue
from services.cache.values.value import BULK_BUILD_ARGUMENTS_MIN


@command("SISMEMBER", 3, "readonly fast", "set", keys=(1, 1, 1))
def sismember(session: Session, argv: Argv) -> Reply:
    """Returns whether a member is in a set."""
    value = session.database.get_typed(argv[1], SetValue)
    return int(value is not None and argv[2] in value)


@command("SMISMEMBER", -3, "readonly fast", "set", keys=(1, 1, 1))
def smismember(session: Session, argv: Argv) -> Reply:
    """Returns whether each of several members is in a set."""
    value = session.database.get_typed(argv[1], SetValue)
    return [int(value is not None and member in value) for member in argv[2:]]


@command("SCARD", 2, "readonly fast", "set", keys=(1, 1, 1))
def count_members(session: Session, argv: Argv) -> Reply:
    """Returns the number of members in a set."""
    value = session.database.get_typed(argv[1], SetValue)
    return 0 if value is None else len(value)


@command("SMEMBERS", 2, "readonly", "set", keys=(1, 1, 1))
def members(session: Session, argv: Argv) -> Reply:
    """Returns all members of a set."""
    value = session.database.get_typed(argv[1], SetValue)
    return SetReply() if value is None else SetReply(value.keys())


@command("SSCAN", -3, "readonly", "set", keys=(1, 1, 1))
def scan_members(session: Session, argv: Argv) -> Reply:
    """Returns the next cursor and a batch of members."""
    return scan_collection(parse_cursor(argv[2]), session.database.get_typed(argv[1], SetValue), argv)


@command("SRANDMEMBER", -2, "readonly", "set", keys=(1, 1, 1))
def srandmember(session: Session, argv: Argv) -> Reply:
    """Returns random members of a set."""
    if len(argv) > 3:
        raise CommandError(SYNTAX)
    count = parse_sample_count(argv[2]) if len(argv) == 3 else -1
    value = session.database.get_typed(argv[1], SetValue)
    sample = [] if value is None else [member for member, _ in sample_members(value, count, session.node.random)]
    if len(argv) == 3:
        return collect_reply(session, sample) if count < 0 else sample
    return sample[0] if sample else None


# ---- changes


@command("SADD", -3, "write denyoom fast", "set", keys=(1, 1, 1))
def add(session: Session, argv: Argv) -> Reply:
    """Adds members to a set, and returns the number of members that were not already in it."""
    database = session.database
    key = argv[1]
    value = database.get_typed(key, SetValue)
    added = 0
    if value is None:
        # A large new set is built in one step. Otherwise, members are added one at a time below.
        is_bulk = len(argv) > BULK_BUILD_ARGUMENTS_MIN
        value = SetValue.from_members(argv[2:] if is_bulk else ())
        database.put(key, value)
        added = len(value)
    if not added:
        added = add_set_members(value, argv[2:], [])
    if added:
        database.notify_key_changed(key, "s", "sadd")
    return added


def add_set_members(value: SetValue, members: Argv, changes: list[bytes]) -> int:
    """Adds members to a set. Appends the new ones to `changes`, and returns their number."""
    added = 0
    for member in members:
        if value.put(member, b"", replace=False) is None:
            changes.append(member)
            added += 1
    return added


@command("SREM", -3, "write fast", "set", keys=(1, 1, 1))
def remove(session: Session, argv: Argv) -> Reply:
    """Removes members and returns the number removed."""
    value = session.database.get_typed(argv[1], SetValue)
    if value is None:
        return 0
    removed = sum(value.pop(member) is not None for member in argv[2:])
    if removed:
        session.database.notify_elements_removed(argv[1], value, "s", "srem")
    return removed


@command("SPOP", -2, "write fast", "set", keys=(1, 1, 1))
def pop(session: Session, argv: Argv) -> Reply:
    """Removes and returns random members."""
    if len(argv) > 3:
        raise CommandError(SYNTAX)
    count = 1
    if len(argv) == 3:
        count = parse_integer(argv[2], "ERR value is out of range, must be positive")
        if count < 0:
            raise CommandError("ERR value is out of range, must be positive")
    database = session.database
    key = argv[1]
    value = database.get_typed(key, SetValue)
    sample = [] if value is None else [member for member, _ in sample_members(value, count, session.node.random)]
    if value is not None and sample:
        if len(sample) == len(value):
            session.keyspace.rewrites.append((b"DEL", key))
            value = SetValue()
        else:
            session.keyspace.rewrites.append((b"SREM", key, *sample))
            for member in sample:
                value.pop(member)
        database.notify_elements_removed(key, value, "s", "spop")
    if len(argv) == 3:
        return SetReply(sample)
    return sample[0] if sample else None


@command("SMOVE", 4, "write fast", "set", keys=(1, 2, 1))
def move(session: Session, argv: Argv) -> Reply:
    """Moves a member from one set to another."""
    database = session.database
    source_key, target_key, member = argv[1:]
    source = database.get_typed(source_key, SetValue)
    target = None if source is None else database.get_typed(target_key, SetValue)
    if source is None or member not in source:
        return 0
    if source is target:
        return 1
    source.pop(member)
    database.notify_elements_removed(source_key, source, "s", "srem")
    if target is None:
        target = SetValue()
        database.put(target_key, target)
    if add_set_members(target, (member,), []):
        database.notify_key_changed(target_key, "s", "sadd")
    return 1


# ---- several sets


def _lookup_sets(session: Session, keys: Iterable[bytes]) -> list[SetValue]:
    """Returns the sets stored at `keys`, with an empty set for a missing key. Raises WrongType."""
    return [session.database.get_typed(key, SetValue) or SetValue() for key in keys]


def _filter_by_membership(members: Sequence[bytes], value: SetValue, *, keep: bool) -> Sequence[bytes]:
    """Returns the members that are in `value` if `keep` is true, otherwise those that are not."""
    others = value if len(value) > LOOKUP_SIZE_RATIO * len(members) else frozenset(value.keys())
    if keep:
        return [member for member in members if member in others]
    return [member for member in members if member not in others]


def _intersection(sets: list[SetValue]) -> Sequence[bytes]:
    smallest, *others = sorted(sets, key=len)
    result: Sequence[bytes] = smallest.keys()
    for value in others:
        if not result:
            break
        result = _filter_by_membership(result, value, keep=True)
    return result


def _union(sets: list[SetValue]) -> Sequence[bytes]:
    return list(dict.fromkeys(chain.from_iterable(value.keys() for value in sets)))


def _difference(sets: list[SetValue]) -> Sequence[bytes]:
    result: Sequence[bytes] = sets[0].keys()
    for value in sets[1:]:
        result = _filter_by_membership(result, value, keep=False)
    return result


_OPERATIONS = {b"SINTER": _intersection, b"SUNION": _union, b"SDIFF": _difference}


@command("SINTER", -2, "readonly", "set", keys=(1, -1, 1))
@command("SUNION", -2, "readonly", "set", keys=(1, -1, 1))
@command("SDIFF", -2, "readonly", "set", keys=(1, -1, 1))
def combine_sets(session: Session, argv: Argv) -> Reply:
    """Returns the intersection, union or difference of sets."""
    return SetReply(_OPERATIONS[argv[0].upper()](_lookup_sets(session, argv[1:])))


@command("SINTERSTORE", -3, "write denyoom", "set", keys=(1, -1, 1))
@command("SUNIONSTORE", -3, "write denyoom", "set", keys=(1, -1, 1))
@command("SDIFFSTORE", -3, "write denyoom", "set", keys=(1, -1, 1))
def store_set_operation(session: Session, argv: Argv) -> Reply:
    """Stores the intersection, union or difference of sets, and returns its size."""
    name = argv[0].upper()
    result = _OPERATIONS[name.removesuffix(b"STORE")](_lookup_sets(session, argv[2:]))
    session.database.replace(argv[1], SetValue.from_members(result), "s", name.decode().lower())
    return len(result)


@command("SINTERCARD", -3, "readonly", "set", find_keys=numkeys_extractor(1))
def count_intersection(session: Session, argv: Argv) -> Reply:
    """Returns the size of the intersection of sets, capped by the LIMIT option."""
    keys, options = parse_numkeys(argv, 1, "ERR Number of keys can't be greater than number of args")
    limit = parse_limit(options)
    count = len(_intersection(_lookup_sets(session, keys)))
    return min(count, limit) if limit else count
