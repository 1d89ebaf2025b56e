"""Client-side caching: sends invalidation messages for keys that clients may have cached.

A client gets one message per key that it has read or, in broadcast mode, messages for all keys with its prefixes.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Protocol

from services.cache.dispatch.channels import Subscriber
from services.cache.dispatch.modes import TrackingOptions
from services.cache.keyspace.database import Database
from services.cache.protocol.reply import PushMessage, Reply

CHANNEL = b"__redis__:invalidate"
"""The Pub/Sub channel on which RESP2 clients receive client-side caching invalidations."""
_IGNORED_EVENT_KINDS = frozenset({"n", "m"})
"""The keyspace event classes that cause no invalidation: new key and key miss."""


class TrackingClient(Subscriber, Protocol):
    """A client that may use client-side caching (CLIENT TRACKING)."""

    id: int
    protocol: int


class InvalidationTracker:
    """The invalidation table. As in Redis, it does not distinguish databases."""

    def __init__(self, sessions: Mapping[int, TrackingClient]) -> None:
        self._sessions = sessions
        self.clients: dict[TrackingClient, None] = {}
        self.readers: dict[bytes, set[int]] = {}
        """The IDs of clients that have read a key since it last changed; some may have disconnected."""
        self.prefixes: dict[bytes, dict[TrackingClient, None]] = {}
        self.current_client: TrackingClient | None = None
        """The client whose command is running; None for a client without tracking."""
        self.waiter: TrackingClient | None = None
        """The blocked client whose command is being retried. Its reply is sent in the next event-loop iteration."""
        self._changed: dict[bytes, TrackingClient | None] = {}
        """Changed keys pending broadcast invalidation, each with the tracking client that changed it, or None."""

    def enable(self, session: TrackingClient, tracking: TrackingOptions) -> None:
        if session.modes.tracking is not None:
            tracking.prefixes = session.modes.tracking.prefixes | tracking.prefixes
        session.modes.tracking = tracking
        self.clients[session] = None
        for prefix in tracking.prefixes:
            self.prefixes.setdefault(prefix, {})[session] = None

    def disable(self, session: TrackingClient) -> None:
        if session.modes.tracking is None:
            return
        for prefix in session.modes.tracking.prefixes:
            del self.prefixes[prefix][session]
            if not self.prefixes[prefix]:
                del self.prefixes[prefix]
        del self.clients[session]
        session.modes.tracking = None

    def record_reads(self, session: TrackingClient, keys: Sequence[bytes], limit: int) -> None:
        """Records that a client has read keys, then shrinks the table to `limit` keys (0: unlimited)."""
        tracking = session.modes.tracking
        if tracking is None or tracking.is_broadcast:
            return
        # With OPTIN, only a command after CLIENT CACHING is tracked. Otherwise, only such a command is not tracked.
        is_tracked = tracking.is_next_other == tracking.opts_in
        if not is_tracked:
            return
        for key in keys:
            self.readers.setdefault(key, set()).add(session.id)
        self.evict_oldest_keys(limit)

    def evict_oldest_keys(self, limit: int) -> None:
        current_client = self.current_client
        self.current_client = None  # No client changed these keys, so NOLOOP does not apply.
        while limit and len(self.readers) > limit:
            self._invalidate_key(next(iter(self.readers)))
        self.current_client = current_client

    def on_key_changed(self, _: Database, key: bytes, kind: str, __: str) -> None:
        if kind in _IGNORED_EVENT_KINDS:
            return
        if self.prefixes:
            if not self._changed:
                asyncio.get_running_loop().call_soon(self._broadcast)
            self._changed[key] = self.current_client
        if key in self.readers:
            self._invalidate_key(key)

    def _invalidate_key(self, key: bytes) -> None:
        for client_id in self.readers.pop(key):
            session = self._sessions.get(client_id)
            if session is None or session.modes.tracking is None or session.modes.tracking.is_broadcast:
                continue
            if session is not self.current_client or not session.modes.tracking.skips_own:
                self._send_invalidation(session, [key])

    def _broadcast(self) -> None:
        changed, self._changed = self._changed, {}
        for prefix, sessions in tuple(self.prefixes.items()):
            keys = {key: writer for key, writer in changed.items() if key.startswith(prefix)}
            for session in sessions:
                skips_own = session.modes.tracking is not None and session.modes.tracking.skips_own
                wanted: list[Reply] = [key for key, writer in keys.items() if writer is not session or not skips_own]
                if wanted:
                    self._send_invalidation(session, wanted)

    def invalidate_all(self) -> None:
        """Invalidates all keys after a database is flushed."""
        self.readers.clear()
        for session in tuple(self.clients):
            self._send_invalidation(session, None)

    def _send_invalidation(self, session: TrackingClient, keys: list[Reply] | None) -> None:
        tracking = session.modes.tracking
        assert tracking is not None
        listener = self._sessions.get(tracking.redirect) if tracking.redirect else session
        if listener is None:
            tracking.is_broken = True
            if session.protocol == 3:
                session.push(PushMessage((b"tracking-redir-broken", tracking.redirect)))
            return
        if listener.protocol == 3:
            message = PushMessage((b"invalidate", keys))
        elif tracking.redirect and listener.modes.is_subscriber:
            message = PushMessage((b"message", CHANNEL, keys))
        else:
            return
        if listener is self.waiter:
            # The message must follow the waiter's reply, so it is sent two iterations later.
            call_soon = asyncio.get_running_loop().call_soon
            call_soon(call_soon, listener.push, message)
        else:
            listener.push(message)
