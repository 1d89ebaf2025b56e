"""Server state other than keys: configuration, ACL users, scripts and functions. Snapshots store it as commands."""

from services.cache.commands.acl import build_setuser_command
from services.cache.commands.functions import clear_libraries, library_sources
from services.cache.commands.scripts import clear_scripts, script_load_commands
from services.cache.commands.table import lookup_command
from services.cache.dispatch.session import NodeBase, Session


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
    session = Session(node, 0)
    for argv in commands:
        command = lookup_command(argv)
        assert command is not None
        node.call(session, command, argv)
