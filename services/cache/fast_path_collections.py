"""Fast paths for LPUSH, RPUSH, LPOP, RPOP, SADD, HSET and ZADD. `fast_path.py` describes the contract.

Consecutive calls on the same key share one lookup, and are replicated as one effect.
"""

from collections.abc import Sequence

from services.cache.arguments import parse_float
from services.cache.commands.table import Argv
from services.cache.protocol.reader import are_strings
from services.cache.reply import CommandError
from services.cache.session import Session
from services.cache.values.hash import Hash
from services.cache.values.list import ListValue
from services.cache.values.set import SetValue
from services.cache.values.sorted_set import SortedSet
from services.cache.values.value import BULK_BUILD_ARGUMENTS_MIN

_COUNTS = tuple(b":%d\r\n" % count for count in range(BULK_BUILD_ARGUMENTS_MIN))
_ZERO = _COUNTS[0]
_ONE = _COUNTS[1]
_LEFT = frozenset({b"LPUSH", b"lpush", b"LPOP", b"lpop"})


def _is_small_valid_command(argv: Argv, words_min: int, step: int) -> bool:
    """Returns whether `argv` has a valid length, only strings, and too few of them to need a bulk insert."""
    return words_min <= len(argv) <= BULK_BUILD_ARGUMENTS_MIN and not len(argv) % step and are_strings(argv)


def _record_writes(session: Session, name: str, effects: list[list[bytes]], writes: int) -> None:
    """Counts a batch's writes and queues its `effects` for replication, except those with only a name and key."""
    database = session.database
    keyspace = database.keyspace
    session.command = name
    keyspace.changes += writes
    keyspace.statistics.writes += writes
    if keyspace.effects is not None:
        for effect in effects:
            if len(effect) > 2:
                keyspace.effects.append((database.number, effect))


def push(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    """Executes LPUSH or RPUSH."""
    name = calls[0][0]
    done = 0
    effects = list[list[bytes]]()
    is_left = name in _LEFT
    while done < len(calls):
        argv = calls[done]
        if argv[0] != name or len(argv) < 3 or not are_strings(argv):
            break
        key = argv[1]
        value = session.database.get_for_fast_path_write(key, ListValue)
        if value is None:
            break
        elements = list(argv[2:])
        length = len(value) + len(elements)
        replies.append(b":%d\r\n" % length)
        done += 1
        while done < len(calls):
            argv = calls[done]
            if len(argv) != 3 or argv[1] != key or argv[0] != name or type(argv[2]) is not bytes:
                break
            elements.append(argv[2])
            length += 1
            replies.append(b":%d\r\n" % length)
            done += 1
        if is_left:
            value.prepend(elements)
        else:
            value.append(elements)
        effects.append([b"LPUSH" if is_left else b"RPUSH", key, *elements])
    _record_writes(session, "lpush" if is_left else "rpush", effects, done)
    return done


def pop(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    """Executes LPOP or RPOP without a count, on lists that exist."""
    database = session.database
    name = calls[0][0]
    done = 0
    effects = list[list[bytes]]()
    is_left = name in _LEFT
    while done < len(calls):
        argv = calls[done]
        if argv[0] != name or len(argv) != 2:
            break
        key = argv[1]
        if type(key) is not bytes:
            break
        value = database.get_for_fast_path_write(key, ListValue, creates=False)
        if value is None:
            break
        count = 1
        length = len(value)
        while count < length and done + count < len(calls) and calls[done + count] == argv:
            count += 1
        elements = value.pop_head(count) if is_left else value.pop_tail(count)
        for element in elements:
            replies += b"$%d\r\n" % len(element), element, b"\r\n"
            session.reply_bytes += len(element)
        if count == length:
            database.remove(key)
        effects.append([b"LPOP" if is_left else b"RPOP", key, b"%d" % count])
        done += count
    _record_writes(session, "lpop" if is_left else "rpop", effects, done)
    return done


def execute_sadd_batch(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    """Executes SADD on the fast path."""
    name = calls[0][0]
    done = 0
    writes = 0
    effects = list[list[bytes]]()
    value = None
    effect = list[bytes]()
    for argv in calls:
        is_single = len(argv) == 3 and type(argv[1]) is bytes and type(argv[2]) is bytes
        if argv[0] != name or not (is_single or _is_small_valid_command(argv, 3, 1)):
            break
        if value is None or argv[1] != effect[1]:
            value = session.database.get_for_fast_path_write(argv[1], SetValue)
            if value is None:
                break
            effect = [b"SADD", argv[1]]
            effects.append(effect)
        added = 0
        for member in argv[2:]:
            if value.put(member, b"", replace=False) is None:
                effect.append(member)
                added += 1
        replies.append(_COUNTS[added])
        if added:
            writes += 1
        done += 1
    _record_writes(session, "sadd", effects, writes)
    return done


def set_fields(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    """Executes the leading HSET `calls` and returns how many it ran. Stops at a hash with field expiration."""
    name = calls[0][0]
    done = 0
    effects = list[list[bytes]]()
    value = None
    effect = list[bytes]()
    for argv in calls:
        is_single = len(argv) == 4 and type(argv[1]) is type(argv[2]) is type(argv[3]) is bytes
        if argv[0] != name or not (is_single or _is_small_valid_command(argv, 4, 2)):
            break
        if value is None or argv[1] != effect[1]:
            value = session.database.get_for_fast_path_write(argv[1], Hash)
            if value is None:
                break
            effect = [b"HSET", argv[1]]
            effects.append(effect)
        if is_single:
            previous = value.put(argv[2], argv[3])
            replies.append(_ONE if previous is None else _ZERO)
        else:
            previous_values = list(map(value.put, argv[2::2], argv[3::2]))
            replies.append(_COUNTS[previous_values.count(None)])
        effect += argv[2:]
        done += 1
    _record_writes(session, "hset", effects, done)
    return done


def execute_zadd_batch(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    """Executes ZADD with one member and no options."""
    name = calls[0][0]
    done = 0
    writes = 0
    effects = list[list[bytes]]()
    value = None
    effect = list[bytes]()
    for argv in calls:
        is_single = len(argv) == 4 and type(argv[1]) is type(argv[2]) is type(argv[3]) is bytes
        if argv[0] != name or not is_single:
            break
        try:
            score = parse_float(argv[2])
        except CommandError:
            break
        if value is None or argv[1] != effect[1]:
            value = session.database.get_for_fast_path_write(argv[1], SortedSet)
            if value is None:
                break
            effect = [b"ZADD", argv[1]]
            effects.append(effect)
        before = value.put(argv[3], score)
        if before != score:
            effect += argv[2:]
            writes += 1
        replies.append(_ONE if before is None else _ZERO)
        done += 1
    _record_writes(session, "zadd", effects, writes)
    return done
