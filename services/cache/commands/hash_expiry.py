"""Hash field expiration: the HEXPIRE and HTTL families, HPERSIST, HSETEX, HGETEX and HGETDEL.

Replicas receive HSET, HDEL, HPERSIST, and HPEXPIREAT with an absolute time, so their clocks play no part.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from services.cache.commands.expiry import EXPIRY_OPTIONS
from services.cache.commands.hash_lookup import get_hash_for_read, get_hash_for_write
from services.cache.commands.hashes import put_fields
from services.cache.commands.replication_rewrites import replicate_rewritten_only
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import is_integer, parse_integer
from services.cache.protocol.reply import CommandError, Reply
from services.cache.protocol.reply_size import collect_reply
from services.cache.values.hash import ExpiringHash, Hash

DEADLINE_MS_MAX = (1 << 46) - 1
"""The latest deadline that Redis accepts in a command."""

_NO_FIELD = -2
_NO_DEADLINE = -1
_NOT_CHANGED = 0
_CHANGED = 1
_DELETED = 2
"""The per-field reply codes of the HEXPIRE, HTTL and HPERSIST commands."""
_TIME_OF_COMMAND = {b"HEXPIRE": b"EX", b"HPEXPIRE": b"PX", b"HEXPIREAT": b"EXAT", b"HPEXPIREAT": b"PXAT"}
_FIELDS_TWICE = "ERR FIELDS keyword specified multiple times"
_CONDITIONS = frozenset({b"NX", b"XX", b"GT", b"LT"})


# ---- Commands


@command("HEXPIRE", -6, "write fast", "hash", keys=(1, 1, 1))
@command("HPEXPIRE", -6, "write fast", "hash", keys=(1, 1, 1))
@command("HEXPIREAT", -6, "write fast", "hash", keys=(1, 1, 1))
@command("HPEXPIREAT", -6, "write fast", "hash", keys=(1, 1, 1))
@replicate_rewritten_only
def expire(session: Session, argv: Argv) -> Reply:
    """Sets the expiration of fields, as a time to live or a Unix time, in seconds or milliseconds."""
    key = argv[1]
    deadline_ms = _parse_deadline_ms(session, argv, _TIME_OF_COMMAND[argv[0].upper()], argv[2])
    fields, condition = _parse_expire_arguments(argv)
    value = get_hash_for_write(session, key, fields)
    is_past = deadline_ms <= session.keyspace.now_ms
    replies = list[int]()
    accepted = dict[bytes, None]()
    for field in fields:
        # A field can be listed twice. Its second occurrence sees the effect of the first.
        is_deleted = is_past and field in accepted
        if value is None or field not in value or is_deleted:
            replies.append(_NO_FIELD)
            continue
        current_ms = deadline_ms if field in accepted else _field_deadline(value, field)
        if _is_condition_met(condition, current_ms, deadline_ms):
            accepted[field] = None
            replies.append(_DELETED if is_past else _CHANGED)
        else:
            replies.append(_NOT_CHANGED)
    if value is not None:
        _expire_fields(session, key, value, list(accepted), deadline_ms)
    return replies


def _is_condition_met(condition: bytes, current_ms: int | None, new_ms: int) -> bool:
    if current_ms is None:
        return condition not in {b"XX", b"GT"}
    if condition == b"GT":
        return new_ms > current_ms
    if condition == b"LT":
        return new_ms < current_ms
    return condition != b"NX"


@command("HTTL", -5, "readonly fast", "hash", keys=(1, 1, 1))
@command("HPTTL", -5, "readonly fast", "hash", keys=(1, 1, 1))
@command("HEXPIRETIME", -5, "readonly fast", "hash", keys=(1, 1, 1))
@command("HPEXPIRETIME", -5, "readonly fast", "hash", keys=(1, 1, 1))
def get_field_expiration(session: Session, argv: Argv) -> Reply:
    """Returns the time to live or the expiration time of fields; -1 for no expiration, -2 for a missing field."""
    name = argv[0].upper()
    value = get_hash_for_read(session, argv[1], argv[4:])
    unit_ms = 1 if name.startswith(b"HP") else 1000
    since_ms = session.keyspace.now_ms if name.endswith(b"TTL") else 0
    replies = list[int]()
    for field in _parse_fields(argv):
        if value is None or field not in value:
            replies.append(_NO_FIELD)
            continue
        deadline_ms = _field_deadline(value, field)
        if deadline_ms is None:
            replies.append(_NO_DEADLINE)
        else:
            replies.append((deadline_ms - since_ms + unit_ms - 1) // unit_ms)  # Rounds up.
    return replies


@command("HPERSIST", -5, "write fast", "hash", keys=(1, 1, 1))
@replicate_rewritten_only
def persist(session: Session, argv: Argv) -> Reply:
    """Removes the expiration times of hash fields."""
    value = get_hash_for_write(session, argv[1], argv[4:])
    fields = _parse_fields(argv)
    return [_NO_FIELD] * len(fields) if value is None else _persist_fields(session, argv[1], value, fields)


@command("HGETDEL", -5, "write fast", "hash", keys=(1, 1, 1))
@replicate_rewritten_only
def get_and_delete(session: Session, argv: Argv) -> Reply:
    """Returns the values of fields and deletes the fields."""
    value = get_hash_for_write(session, argv[1], argv[4:])
    fields = _parse_fields(argv)
    return [None] * len(fields) if value is None else _delete_fields(session, argv[1], value, fields)


@command("HGETEX", -5, "write fast", "hash", keys=(1, 1, 1))
@replicate_rewritten_only
def hgetex(session: Session, argv: Argv) -> Reply:
    """Returns the values of fields, and optionally sets or removes their expiration."""
    key = argv[1]
    options = _parse_options(session, argv, is_set=False)
    fields = options.cells
    deadline_ms = options.deadline_ms
    value = get_hash_for_write(session, key, fields)
    if value is None:
        return [None] * len(fields)
    if deadline_ms is not None and deadline_ms <= session.keyspace.now_ms:
        return _delete_fields(session, key, value, fields)
    values = collect_reply(session, map(value.get, fields))
    if deadline_ms is not None:
        _expire_fields(session, key, value, [field for field in fields if field in value], deadline_ms)
    elif options.expiration == b"PERSIST":
        _persist_fields(session, key, value, fields)
    return values


@command("HSETEX", -6, "write denyoom fast", "hash", keys=(1, 1, 1))
@replicate_rewritten_only
def set_fields_with_expiry(session: Session, argv: Argv) -> Reply:
    """Sets fields and optionally their expiration; with FNX only if none exists, with FXX only if all exist."""
    key = argv[1]
    options = _parse_options(session, argv, is_set=True)
    fields = options.cells[::2]
    deadline_ms = options.deadline_ms
    value = get_hash_for_write(session, key, fields)
    if options.condition == b"FXX" and (value is None or any(field not in value for field in fields)):
        return 0
    if options.condition == b"FNX" and value is not None and any(field in value for field in fields):
        return 0
    fields_by_kept_deadline = dict[int, list[bytes]]()
    if type(value) is ExpiringHash and options.expiration == b"KEEPTTL":
        for field in fields:
            if (kept_ms := value.deadline_ms(field)) is not None:
                fields_by_kept_deadline.setdefault(kept_ms, []).append(field)
    put_fields(session.database, key, value, options.cells)
    session.keyspace.rewrites.append((b"HSET", key, *options.cells))
    stored = session.database.bucket_of(key)[key]
    assert isinstance(stored, Hash)
    for kept_ms, names in fields_by_kept_deadline.items():
        stored = _set_deadlines(session, key, stored, names, kept_ms)
    if deadline_ms is not None:
        _expire_fields(session, key, stored, fields, deadline_ms)
    return 1


# ---- Changes


def _field_deadline(value: Hash, field: bytes) -> int | None:
    return value.deadline_ms(field) if type(value) is ExpiringHash else None


def _expire_fields(session: Session, key: bytes, value: Hash, fields: Sequence[bytes], deadline_ms: int) -> None:
    if deadline_ms <= session.keyspace.now_ms:
        _delete_fields(session, key, value, fields)
    elif fields:
        _set_deadlines(session, key, value, fields, deadline_ms)
        session.database.notify_key_changed(key, "h", "hexpire")


def _set_deadlines(session: Session, key: bytes, value: Hash, fields: Sequence[bytes], deadline_ms: int) -> Hash:
    """Sets the expiration time of hash fields. Returns the hash, converted to an ExpiringHash if necessary."""
    expiring = value if type(value) is ExpiringHash else ExpiringHash.from_plain_hash(value)
    for field in fields:
        expiring.deadlines.put(field, deadline_ms)
    session.database.reindex_field_deadlines(key, expiring)
    session.keyspace.rewrites.append((b"HPEXPIREAT", key, b"%d" % deadline_ms, b"FIELDS", b"%d" % len(fields), *fields))
    return expiring


def _persist_fields(session: Session, key: bytes, value: Hash, fields: Sequence[bytes]) -> list[int]:
    replies = list[int]()
    persisted = list[bytes]()
    for field in fields:
        if type(value) is ExpiringHash and value.deadlines.remove(field):
            persisted.append(field)
            replies.append(_CHANGED)
        else:
            replies.append(_NO_DEADLINE if field in value else _NO_FIELD)
    if persisted:
        session.database.reindex_field_deadlines(key, value)
        session.database.notify_key_changed(key, "h", "hpersist")
        session.keyspace.rewrites.append((b"HPERSIST", key, b"FIELDS", b"%d" % len(persisted), *persisted))
    return replies


def _delete_fields(session: Session, key: bytes, value: Hash, fields: Sequence[bytes]) -> list[bytes | None]:
    values = list(map(value.pop, fields))
    deleted = [field for field, content in zip(fields, values, strict=True) if content is not None]
    if deleted:
        session.database.reindex_field_deadlines(key, value)
        session.database.notify_elements_removed(key, value, "h", "hdel")
        session.keyspace.rewrites.append((b"HDEL", key, *deleted))
    return values


# ---- Arguments


def _parse_deadline_ms(session: Session, argv: Argv, option: bytes, argument: bytes) -> int:
    unit_ms, is_relative = EXPIRY_OPTIONS[option]
    time = parse_integer(argument)
    if time < 0:
        raise CommandError("ERR invalid expire time, must be >= 0")
    deadline_ms = time * unit_ms + (session.keyspace.now_ms if is_relative else 0)
    if deadline_ms > DEADLINE_MS_MAX:
        raise CommandError(f"ERR invalid expire time in '{argv[0].decode().lower()}' command")
    return deadline_ms


def _parse_fields(argv: Argv) -> Sequence[bytes]:
    """Parses `FIELDS count field...` directly after the key."""
    if argv[2].upper() != b"FIELDS":
        raise CommandError("ERR Mandatory argument FIELDS is missing or not at the right position")
    if not is_integer(argv[3]) or int(argv[3]) < 1:
        raise CommandError("ERR Number of fields must be a positive integer")
    if int(argv[3]) != len(argv) - 4:
        raise CommandError("ERR The `numfields` parameter must match the number of arguments")
    return argv[4:]


def _parse_fields_at(argv: Argv, position: int, width: int, bad_count: str) -> Sequence[bytes]:
    """Parses the count after the FIELDS at `position`, and returns `width` arguments for each field."""
    if not is_integer(argv[position + 1]) or int(argv[position + 1]) < 1:
        raise CommandError(bad_count)
    end = position + 2 + width * int(argv[position + 1])
    if end > len(argv):
        raise CommandError("ERR wrong number of arguments")
    return argv[position + 2 : end]


def _unknown_argument_error(word: bytes) -> CommandError:
    return CommandError(f"ERR unknown argument: {word[:128].decode('utf-8', 'surrogateescape')}")


def _parse_expire_arguments(argv: Argv) -> tuple[Sequence[bytes], bytes]:
    """Parses the fields and the condition of an HEXPIRE-style command, which may come in either order."""
    fields: Sequence[bytes] = ()
    conditions = set[bytes]()
    position = 3
    while position < len(argv):
        option = argv[position].upper()
        if option == b"FIELDS":
            if fields:
                raise CommandError(_FIELDS_TWICE)
            if position + 2 >= len(argv):
                raise CommandError("ERR FIELDS requires at least numfields and one field argument")
            fields = _parse_fields_at(argv, position, 1, "ERR Parameter `numFields` should be greater than 0")
            position += 1 + len(fields)
        elif option in _CONDITIONS:
            conditions.add(option)
        else:
            raise _unknown_argument_error(argv[position])
        position += 1
    if not fields:
        raise CommandError("ERR missing FIELDS argument")
    if len(conditions) > 1:
        raise CommandError("ERR Multiple condition flags specified")
    return fields, conditions.pop() if conditions else b""


@dataclass(slots=True)
class _HashExOptions:
    """The arguments of HGETEX and HSETEX."""

    cells: Sequence[bytes] = ()
    """The arguments after FIELDS: field names for HGETEX, or alternating names and values for HSETEX."""
    expiration: bytes = b""
    """The expiration option: EX, PX, EXAT, PXAT, PERSIST or KEEPTTL, or empty if none was given."""
    deadline_ms: int | None = None
    condition: bytes = b""
    """The field existence condition: FNX (none of the fields exists) or FXX (all of them exist)."""


def _parse_options(session: Session, argv: Argv, *, is_set: bool) -> _HashExOptions:
    options = _HashExOptions()
    position = 2
    untimed_option = b"KEEPTTL" if is_set else b"PERSIST"
    while position < len(argv):
        option = argv[position].upper()
        if option == b"FIELDS":
            if options.cells:
                raise CommandError(_FIELDS_TWICE)
            if position + 1 == len(argv):
                raise CommandError(f"ERR wrong number of arguments for '{argv[0].decode().lower()}' command")
            options.cells = _parse_fields_at(argv, position, 2 if is_set else 1, "ERR invalid number of fields")
            position += 1 + len(options.cells)
        elif option in EXPIRY_OPTIONS or option == untimed_option:
            if options.expiration:
                raise CommandError(
                    f"ERR Only one of EX, PX, EXAT, PXAT or {untimed_option.decode()} arguments can be specified"
                )
            options.expiration = option
            if option != untimed_option:
                position += 1
                if position == len(argv):
                    raise CommandError("ERR missing expire time")
                options.deadline_ms = _parse_deadline_ms(session, argv, option, argv[position])
        elif is_set and option in {b"FNX", b"FXX"}:
            if options.condition:
                raise CommandError("ERR Only one of FXX or FNX arguments can be specified")
            options.condition = option
        else:
            raise _unknown_argument_error(argv[position])
        position += 1
    if not options.cells:
        raise CommandError("ERR missing FIELDS argument")
    return options
