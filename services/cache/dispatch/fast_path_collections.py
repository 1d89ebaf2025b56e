"""Fast paths for LPUSH, RPUSH, LPOP, RPOP, SADD, HSET and ZADD. `fast_path.py` describes the contract.

Consecutive calls on the same key share one lookup, and are replicated as one effect. The fast paths only
select and group calls: the functions that change a value are those that the command handlers call.
"""

from collections.abc import Callable, Sequence

from services.cache.commands.hashes import set_fields
from services.cache.commands.sets import add_set_members
from services.cache.commands.table import Argv
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import ValueT
from services.cache.protocol.arguments import parse_float
from services.cache.protocol.reader import are_strings
from services.cache.protocol.reply import CommandError
from services.cache.values.hash import Hash
from services.cache.values.list import ListValue
from services.cache.values.set import SetValue
from services.cache.values.sorted_set import SortedSet
from services.cache.values.value import BULK_BUILD_ARGUMENTS_MIN

_COUNTS = tuple(b":%d\r\n" % count for count in range(BULK_BUILD_ARGUMENTS_MIN))
_LEFT = frozenset({b"LPUSH", b"lpush", b"LPOP", b"lpop"})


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
    effects: list[list[bytes]] = []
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
        value.push(elements, is_first=is_left)
        effects.append([b"LPUSH" if is_left else b"RPUSH", key, *elements])
    _record_writes(session, "lpush" if is_left else "rpush", effects, done)
    return done


def pop(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    """Executes LPOP or RPOP without a count, on lists that exist."""
    database = session.database
    name = calls[0][0]
    done = 0
    effects: list[list[bytes]] = []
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
        elements = value.pop(count, is_first=is_left)
        for element in elements:
            replies += b"$%d\r\n" % len(element), element, b"\r\n"
            session.reply_bytes += len(element)
        if count == length:
            database.remove(key)
        effects.append([b"LPOP" if is_left else b"RPOP", key, b"%d" % count])
        done += count
    _record_writes(session, "lpop" if is_left else "rpop", effects, done)
    return done


def _element_writer(
    command: str, kind: type[ValueT], write: Callable[[ValueT, Argv, list[bytes]], int], lengths: range
) -> Callable[[Session, Sequence[Argv], list[bytes]], int]:
    """Returns the fast path of a command that writes elements to a value of class `kind`.

    `write` takes the value, the arguments after the key, and a list that it extends with the arguments to replicate. It
    returns the number of new elements, or raises CommandError before it changes anything. `lengths` has the accepted
    numbers of words in a call.
    """
    effect_name = command.upper().encode()
    words_min = lengths.start
    last = words_min - 1

    def run(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
        name = calls[0][0]
        done = 0
        writes = 0
        effects: list[list[bytes]] = []
        value = None
        key = b""
        effect: list[bytes] = []
        for argv in calls:
            is_single = len(argv) == words_min and type(argv[1]) is type(argv[2]) is type(argv[last]) is bytes
            if argv[0] != name or not (is_single or (len(argv) in lengths and are_strings(argv))):
                break
            if value is None or argv[1] != key:
                key = argv[1]
                value = session.database.get_for_fast_path_write(key, kind)
                if value is None:
                    break
                effect = [effect_name, key]
                effects.append(effect)
            effect_length = len(effect)
            try:
                added = write(value, argv[2:], effect)
            except CommandError:
                if not value:  # The lookup has just created it.
                    session.database.remove(key)
                break
            if added or len(effect) > effect_length:
                writes += 1
            replies.append(_COUNTS[added])
            done += 1
        _record_writes(session, command, effects, writes)
        return done

    return run


def _set_score(value: SortedSet, pair: Argv, changes: list[bytes]) -> int:
    """Writes one score and member, appends them to `changes` if they differ, and returns 1 if the member is new."""
    is_new, is_changed = value.put(pair[1], parse_float(pair[0]))
    if is_changed:
        changes += pair
    return 1 if is_new else 0


sadd = _element_writer("sadd", SetValue, add_set_members, range(3, BULK_BUILD_ARGUMENTS_MIN + 1))
hset = _element_writer("hset", Hash, set_fields, range(4, BULK_BUILD_ARGUMENTS_MIN + 1, 2))
zadd = _element_writer("zadd", SortedSet, _set_score, range(4, 5))
