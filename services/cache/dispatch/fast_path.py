"""Fast paths for GET, SET and INCR, which bypass the command table. See also `fast_path_collections.py`.

Each function takes consecutive calls on one database, and executes the leading ones that have its command name and need
no special handling. It appends their replies and returns their number; 0 sends the first call down the general path.
`Node.fast_paths` determines when the functions may be used.

A run of writes is replicated as one effect with the results, such as one MSET for many SETs and INCRs. Replicas apply
it in bulk (see `replication/apply.py`). It is an ordinary command.

The functions inline the methods of `Database`, and `slot_of` for keys without a hash tag, to save calls for each key.
Calling `lookup`, `put` or `parse_integer` instead adds 11% to 32% to the instructions of a command in a pipeline of 16.
"""

from binascii import crc_hqx
from collections.abc import Callable, Mapping, Sequence

from services.cache.commands.expiry import EXPIRY_OPTIONS
from services.cache.commands.table import Argv
from services.cache.dispatch.fast_path_collections import hset, pop, push, sadd, zadd
from services.cache.dispatch.session import Session
from services.cache.keyspace.buckets import KEYS_MAX
from services.cache.keyspace.slots import BRACE, LAST_SLOT, slot_of
from services.cache.protocol.writer import NULL, OK
from services.cache.values.numbers import DIGITS_MAX, NUMBERS, intern_number

FastPathHandler = Callable[[Session, Sequence[Argv], list[bytes]], int]

_BULK_HEADERS = tuple(b"$%d\r\n" % size for size in range(1024))
"""Precomputed RESP bulk string headers, indexed by length. Formatting one costs as much as a key lookup."""

_EXPIRY_OPTIONS = {spelling: rule for name, rule in EXPIRY_OPTIONS.items() for spelling in (name, name.lower())}
_ZERO = ord("0")
_DIGITS_MAX = 14
"""Maximum digits of an expiration time on the fast path. The general path validates longer values."""
_COUNTER_BYTES_MAX = 18
"""Maximum number of digits for which incrementing a counter cannot overflow."""


def _get(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    database = session.database
    name = calls[0][0]
    keyspace = database.keyspace
    slots = database.slots
    expiry_buckets = database.deadlines.buckets
    used_ms = database.used_ms
    on_access = keyspace.on_access
    now_ms = keyspace.now_ms
    done = misses = 0
    try:
        for call_name, key in calls:
            if call_name != name:
                break
            slot_number = crc_hqx(key, 0) & LAST_SLOT if BRACE not in key else slot_of(key)
            value = slots[slot_number].get(key)
            if type(value) is bytes:
                may_be_expired = expiry_buckets and expiry_buckets[slot_number].first_ms <= now_ms
                if may_be_expired and database.has_expired(key):
                    break
                used_ms[slot_number] = now_ms
                if on_access is not None:
                    on_access(key)
                try:
                    replies += (_BULK_HEADERS[len(value)], value, b"\r\n")
                except IndexError:
                    replies += (b"$%d\r\n" % len(value), value, b"\r\n")
                    session.reply_bytes += len(value)
            elif value is None:
                misses += 1
                replies.append(NULL[session.protocol])
            else:
                break
            done += 1
    except (TypeError, ValueError):
        pass  # The next call has another number of arguments, or one that is not a string.
    session.command = "get"
    keyspace.misses += misses
    keyspace.hits += done - misses
    return done


def _parse_deadline_ms(argv: Argv, now_ms: int) -> int:
    """Returns the expiry time of `SET key value OPTION time`, or 0 if the general path must handle the call."""
    if len(argv) != 5:
        return 0
    unit = argv[3]
    time = argv[4]
    if type(unit) is not bytes or unit not in _EXPIRY_OPTIONS or type(time) is not bytes:
        return 0
    if not time.isdigit() or time[0] == _ZERO or len(time) > _DIGITS_MAX:
        return 0
    unit_ms, is_relative = _EXPIRY_OPTIONS[unit]
    since_ms = now_ms if is_relative else 0
    deadline_ms = since_ms + int(time) * unit_ms
    return deadline_ms if deadline_ms > now_ms else 0


def _set(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    database = session.database
    name = calls[0][0]
    done = 0
    keyspace = database.keyspace
    slots = database.slots
    deadlines = database.deadlines
    expiry_buckets = deadlines.buckets
    effects = keyspace.effects
    memory = keyspace.memory
    is_tracked = keyspace.has_observers or keyspace.views or memory is not None
    mset = [b"MSET"]
    for argv in calls:
        if argv[0] != name:
            break
        if len(argv) == 3:
            _, key, value = argv
            deadline_ms = 0
        elif deadline_ms := _parse_deadline_ms(argv, keyspace.now_ms):
            key, value = argv[1:3]
        else:
            break
        if type(key) is not bytes or type(value) is not bytes:
            break
        slot_number = crc_hqx(key, 0) & LAST_SLOT if BRACE not in key else slot_of(key)
        slot = slots[slot_number]
        if is_tracked:
            if not database.try_prepare_silent_write(key):
                break
            if memory is not None:
                previous = slot.get(key)
                if type(previous) is not bytes or memory.used > memory.maximum:
                    break
                memory.used += len(value) - len(previous)
                if keyspace.on_access is not None:
                    keyspace.on_access(key)
        if key not in slot:
            database.count += 1
            if len(slot) == KEYS_MAX:
                slot = database.split_bucket(slot_number)
        slot[key] = value if len(value) > DIGITS_MAX else intern_number(value, value)
        if deadline_ms:
            deadlines.set_in_slot(slot_number, key, deadline_ms)
            if effects is not None:
                # Earlier SETs may have the same key, so their MSET must be replicated first.
                if len(mset) > 1:
                    effects.append((database.number, mset))
                    mset = [b"MSET"]
                effects.append((database.number, (b"SET", key, value, b"PXAT", b"%d" % deadline_ms)))
        else:
            if expiry_buckets and key in expiry_buckets[slot_number].positions:
                deadlines.remove_in_slot(slot_number, key)
            mset += key, value
        done += 1
    if effects is not None and len(mset) > 1:
        effects.append((database.number, mset))
    replies += [OK] * done
    session.command = "set"
    keyspace.changes += done
    keyspace.statistics.writes += done
    return done


def _incr(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
    database = session.database
    name = calls[0][0]
    done = 0
    keyspace = database.keyspace
    slots = database.slots
    expiry_buckets = database.deadlines.buckets
    if keyspace.memory is not None:
        return 0
    effects = keyspace.effects
    is_merged = keyspace.is_merge_enabled
    is_tracked = keyspace.has_observers or keyspace.views
    mset = [b"MSET"]
    for argv in calls:
        if len(argv) != 2 or argv[0] != name:
            break
        key = argv[1]
        if type(key) is not bytes:
            break
        slot_number = crc_hqx(key, 0) & LAST_SLOT if BRACE not in key else slot_of(key)
        slot = slots[slot_number]
        value = slot.get(key)
        if value is None:
            count = 1
        elif type(value) is bytes and value.isdigit() and len(value) <= _COUNTER_BYTES_MAX:
            if value[0] == _ZERO and len(value) > 1:
                break
            count = int(value) + 1
        else:
            break
        has_expiry = expiry_buckets and key in expiry_buckets[slot_number].positions
        if has_expiry and database.has_expired(key):
            break
        if is_tracked and not database.try_prepare_silent_write(key):
            break
        if value is None:
            database.count += 1
            if len(slot) == KEYS_MAX:
                slot = database.split_bucket(slot_number)
        total = NUMBERS[count] if count < len(NUMBERS) else b"%d" % count
        slot[key] = total
        if not has_expiry and not is_merged:
            mset += key, total
        elif effects is not None:  # MSET would remove the expiry, or overwrite the increments of a partitioned node.
            effects.append((database.number, argv))
        replies += b":", total, b"\r\n"
        done += 1
    if effects is not None and len(mset) > 1:
        effects.append((database.number, mset))  # Its keys are not among those of the other effects.
    session.command = "incr"
    keyspace.changes += done
    keyspace.statistics.writes += done
    return done


_FUNCTIONS: Mapping[bytes, FastPathHandler] = {
    b"GET": _get,
    b"SET": _set,
    b"INCR": _incr,
    b"LPUSH": push,
    b"RPUSH": push,
    b"LPOP": pop,
    b"RPOP": pop,
    b"SADD": sadd,
    b"HSET": hset,
    b"ZADD": zadd,
}
FAST_PATHS = {spelling: run for name, run in _FUNCTIONS.items() for spelling in (name, name.lower())}
"""The fast paths by command name, in upper and lower case."""
