"""Server state other than keys: configuration, ACL users, scripts and functions. Snapshots store it as commands."""

from services.cache.commands.acl import build_setuser_command
from services.cache.commands.functions import clear_libraries, library_sources
from services.cache.commands.scripts import clear_scripts, script_load_commands
from services.cache.commands.table import lookup_command
from services.cache.session import NodeBase, Session


def dump_server_state(node: NodeBase) -> list[list[bytes]]:
    """Returns the commands that recreate the node's server state."""
    changed = node.settings.overrides
    users = node.users
    return [
        *([[b"CONFIG", b"SET", *changed]] if changed else []),
        *(
            [*build_setuser_command(user)]
            for user in users.by_name.values()
            if user is not users.default or users.is_default_changed
        ),
        *script_load_commands(node),
        *([b"FUNCTION", b"LOAD", code] for code in library_sources(node)),
    ]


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
