"""The index of blocked commands by the keys that they wait for.

The commands that wait for one key are divided into queues whose members compete for the same thing: the elements of
a list, the members of a sorted set, or the new entries of one consumer group. When the first command of a queue finds
nothing, so would the others, and they are not run. The cost of a push therefore does not depend on how many clients
wait. XREAD consumes nothing, so all of its queue is run.
"""

from collections.abc import Callable
from typing import TypeAlias

from services.cache.commands.table import Argv, BlockOnKeys, lookup_command
from services.cache.dispatch.session import WaitingCommand
from services.cache.keyspace.database import DbKey
from services.cache.protocol.reply import CommandError, Reply, WrongType

QueueName: TypeAlias = str | bytes | None
"""The name of a wait queue for a key: a command group, a consumer group, or None if waiters do not compete."""


class BlockedCommands:
    """Blocked commands by key and queue, in the order of their arrival."""

    def __init__(self, counts: dict[DbKey, int]) -> None:
        """Creates empty wait queues, and keeps in `counts` the number of commands that wait for each key."""
        self._counts = counts
        self._queues: dict[DbKey, dict[QueueName, dict[WaitingCommand, None]]] = {}

    def add(self, waiting: WaitingCommand) -> None:
        name = _queue_name(waiting.words) if waiting.places else None
        for db_key in waiting.places:
            self._queues.setdefault(db_key, {}).setdefault(name, {})[waiting] = None
            self._counts[db_key] = self._counts.get(db_key, 0) + 1

    def remove(self, waiting: WaitingCommand) -> None:
        """Unregisters a command. Does nothing if it is not registered."""
        name = _queue_name(waiting.words) if waiting.places else None
        for db_key in waiting.places:
            queues = self._queues.get(db_key, {})
            if waiting not in queues.get(name, ()):
                continue
            del queues[name][waiting]
            self._counts[db_key] -= 1
            if not queues[name]:
                del queues[name]
            if not queues:
                del self._queues[db_key], self._counts[db_key]

    def retry_for_key(
        self, place: DbKey, run: "Callable[[WaitingCommand], Reply | BlockOnKeys]"
    ) -> list[tuple[WaitingCommand, Reply]]:
        """Runs the commands that a change of a key may unblock. Returns those that finished, with their replies.

        The caller removes them. `run` must not add or remove commands.
        """
        finished: list[tuple[WaitingCommand, Reply]] = []
        for name, queue in self._queues.get(place, {}).items():
            for waiting in queue:
                if waiting.reply.done():
                    continue
                try:
                    reply = run(waiting)
                except WrongType:
                    continue
                except CommandError as error:
                    reply = error
                if not isinstance(reply, BlockOnKeys):
                    finished.append((waiting, reply))
                elif name is not None:
                    break
        return finished


def _queue_name(argv: Argv) -> QueueName:
    command = lookup_command(argv)
    if command is not None and command.group != "stream":
        return command.group
    return argv[2] if argv[1].upper() == b"GROUP" else None
