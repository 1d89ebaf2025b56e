"""Support for commands that are replicated only in rewritten form."""

from collections.abc import Callable
from functools import wraps
from typing import Concatenate, ParamSpec

from services.cache.dispatch.session import Session
from services.cache.protocol.reply import Reply

P = ParamSpec("P")


def replicate_rewritten_only(
    handler: Callable[Concatenate[Session, P], Reply],
) -> Callable[Concatenate[Session, P], Reply]:
    """Ensures that replicas receive only what the handler appends to `Keyspace.rewrites`, not the command itself.

    A relative time in the command would mean something else on a replica.
    """

    @wraps(handler)
    def wrapper(session: Session, /, *arguments: P.args, **named: P.kwargs) -> Reply:
        keyspace = session.keyspace
        changes = keyspace.changes
        reply = handler(session, *arguments, **named)
        if not keyspace.rewrites:
            keyspace.changes = changes
        return reply

    return wrapper
