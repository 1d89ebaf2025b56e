"""Looks up hashes for commands, so that no command sees an expired field."""

from collections.abc import Sequence

from services.cache.dispatch.session import Session
from services.cache.protocol.reply import WrongType
from services.cache.values.hash import ExpiringHash, Hash


def get_hash_for_read(session: Session, key: bytes, fields: Sequence[bytes] | None = None) -> Hash | None:
    """Returns a hash in which `fields` (None: all fields) are not expired. Raises WrongType.

    The result may be a temporary copy, because a read cannot always remove expired fields: replicas and paused
    primaries must not change keys, and a killed script restores only the keys that it wrote.
    """
    database = session.database
    value = database.lookup(key)
    if type(value) is Hash or value is None:
        return value
    if type(value) is not ExpiringHash:
        raise WrongType
    keyspace = database.keyspace
    expired = _expired_fields(value, fields, keyspace.now_ms)
    if not expired:
        return value
    may_change_keys = session.may_wait and session.node.is_primary and not keyspace.is_expiry_paused
    if may_change_keys and keyspace.is_key_writable(database, key):
        return keyspace.expire_fields(database, key, value, expired)
    if fields is None:
        visible = value.copy()
        for field in expired:
            visible.pop(field)
        return visible or None
    visible = ExpiringHash()
    for field in set(fields).difference(expired):
        if (content := value.get(field)) is not None:
            visible.put(field, content)
        if (deadline_ms := value.deadline_ms(field)) is not None:
            visible.deadlines.put(field, deadline_ms)
    return visible or None


def get_hash_for_write(session: Session, key: bytes, fields: Sequence[bytes]) -> Hash | None:
    """Returns the stored hash after removing those of `fields` that are expired. Raises WrongType."""
    database = session.database
    value = database.lookup(key)
    if type(value) is Hash or value is None:
        return value
    if type(value) is not ExpiringHash:
        raise WrongType
    expired = _expired_fields(value, fields, database.keyspace.now_ms)
    return database.keyspace.expire_fields(database, key, value, expired) if expired else value


def _expired_fields(value: ExpiringHash, fields: Sequence[bytes] | None, now_ms: int) -> list[bytes]:
    if value.first_deadline_ms > now_ms:
        return []
    if fields is None:
        return value.expired_fields(now_ms)
    expired = []
    for field in dict.fromkeys(fields):
        deadline_ms = value.deadline_ms(field)
        if deadline_ms is not None and deadline_ms <= now_ms:
            expired.append(field)
    return expired
