"""Server state other than keys: configuration, ACL users, scripts and functions. Snapshots store it as commands."""

from collections.abc import Sequence

from services.cache.commands.acl import build_setuser_command
from services.cache.commands.functions import clear_libraries, library_sources
from services.cache.commands.scripts import clear_scripts, script_load_commands
from services.cache.commands.table import Argv, lookup_command
from services.cache.dispatch.session import NodeBase, Session
from services.cache.settings import SETTINGS


def dump_server_state(node: NodeBase) -> list[list[bytes]]:
    """Returns the commands that recreate the node's server state."""
    commands: list[list[bytes]] = []
    if changed := node.settings.overrides:
        commands.append([b"CONFIG", b"SET", *changed])
    users = node.users
    for user in users.by_name.values():
        if user is users.default and not users.is_default_changed:
            continue
        commands.append(list(build_setuser_command(user)))
    commands += script_load_commands(node)
    commands += [[b"FUNCTION", b"LOAD", code] for code in library_sources(node)]
    return commands


def restore_server_state(node: NodeBase, commands: list[list[bytes]]) -> None:
    """Replaces the node's users, settings, scripts and functions by running `commands`. Raises CommandError."""
    node.users.clear()
    node.settings.reset()
    clear_scripts(node)
    clear_libraries(node)
    _run_commands(node, commands)


class SavedServerState:
    """The server state at a savepoint. Unlike `restore_server_state`, `roll_back` keeps clients logged in."""

    def __init__(self, node: NodeBase) -> None:
        self._node = node
        self._settings = {name: node.settings.get_text(name) for name in SETTINGS}
        self._users = {name: build_setuser_command(user) for name, user in node.users.by_name.items()}
        self._is_default_user_changed = node.users.is_default_changed
        self._libraries = library_sources(node)
        self._scripts = script_load_commands(node)

    @property
    def can_roll_back(self) -> bool:
        """False after the first ACL SETUSER for the default user. No command makes it follow `cache.password` again."""
        return self._node.users.is_default_changed == self._is_default_user_changed

    def roll_back(self) -> None:
        """Undoes the changes with replicated commands. Later scripts stay, because clients remember loading them."""
        node = self._node
        for setting, text in self._settings.items():
            if node.settings.get_text(setting) != text:
                _run_commands(node, [(b"CONFIG", b"SET", setting.encode(), text)])
        users = node.users.by_name  # They are compared after the settings, because `requirepass` changes one.
        commands: list[Argv] = [(b"ACL", b"DELUSER", name) for name in users if name not in self._users]
        for name, set_user in self._users.items():
            if name not in users or build_setuser_command(users[name]) != set_user:
                commands.append(set_user)
        if library_sources(node) != self._libraries:
            commands.append((b"FUNCTION", b"FLUSH"))
            commands += [(b"FUNCTION", b"LOAD", code) for code in self._libraries]
        scripts = set(map(tuple, script_load_commands(node)))
        commands += [load for load in self._scripts if tuple(load) not in scripts]
        _run_commands(node, commands)


def _run_commands(node: NodeBase, commands: Sequence[Argv]) -> None:
    session = Session(node, 0)
    for argv in commands:
        command = lookup_command(argv)
        assert command is not None
        node.call(session, command, argv)
