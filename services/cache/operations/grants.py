"""The rules for grants on the cache's keys, channels and commands."""

from cluster.users.records import ALL, Grant
from plugin.grants import GrantRules, ResourceRules


def _check_command_name(grant: Grant, name: str) -> str:
    import services.cache.node  # noqa: F401 - imported lazily, because it registers all commands of the cache
    from services.cache.commands.table import iter_all_commands

    commands = {part for each in iter_all_commands() for part in (each.name, each.name.partition("|")[0])}
    if not any(each == name if grant.is_for_name else each.startswith(name) for each in commands):
        return f"the cache has no command {name!r}; a subcommand is written as config|set"
    return ""


GRANT_RULES = GrantRules(
    kinds={
        "key": ResourceRules(),
        "channel": ResourceRules(),
        "command": ResourceRules(actions=("execute", "admin", ALL), is_lowercase=True, check_name=_check_command_name),
    },
    allows_urls=True,
)
