"""Finds grants that can never match a request. A misspelled denial would otherwise deny nothing."""

from string import ascii_letters, digits

from cluster.users.records import ALL, Grant
from orrery.errors import OperatorError
from runtime.terminal import print_error
from services.broker.security.operations import DENIAL_CODES, Operation

_COMMON_ACTIONS = ("read", "write", "admin", ALL)
_ACTIONS_BY_SERVICE = {"broker": [each.name.lower() for each in Operation], "cache": ["execute"]}
_KINDS_BY_SERVICE = {
    "broker": ["queue", *DENIAL_CODES],
    "cache": ["key", "channel", "command"],
    "registry": ["service", "node"],
}
_ACTIONS_BY_KIND = {"queue": _COMMON_ACTIONS, "command": ("execute", "admin", ALL)}
_NAME_CHARACTERS = frozenset(ascii_letters + digits + "._-")
_CHARACTERS_BY_RESOURCE = {
    "documents": _NAME_CHARACTERS,
    "scheduler": _NAME_CHARACTERS | {"/"},
    "queue": _NAME_CHARACTERS,
    "topic": _NAME_CHARACTERS,
}
"""The characters of resource names, by service or kind."""
_NOT_IN_INDEX_NAMES = frozenset(' "*,/<>?\\|')
_SERVICES_WITH_ARBITRARY_NAMES = ("cache", "kv", "lock")


def validate_grant(grant: Grant) -> None:
    """Raises OperatorError for an unknown action or kind, an uppercase name, or a denial that cannot match.

    Any other allowance that cannot match is harmless. It gets a warning, so that the script that adds it continues.
    """
    problem = find_problem(grant)
    if problem and (grant.deny or _check_spelling(grant)):
        raise OperatorError(problem, code=2)
    if problem:
        print_error(f"warning: the grant is invalid: {problem}")


def find_problem(grant: Grant) -> str:
    """Returns the reason why a grant is invalid, or an empty string."""
    if problem := _check_spelling(grant):
        return problem
    if not {*grant.actions} <= {*(own := _ACTIONS_BY_KIND.get(grant.kind, grant.actions))}:
        return f"the actions on a {grant.kind} are: {', '.join(own)}"
    if _is_for_range(grant):
        return "the range is empty; START must sort before END" if b"" < grant.end <= grant.start else ""
    name = grant.start.decode(errors="replace")
    return _check_name(grant, name) or _check_service_name(grant, name)


def _is_for_range(grant: Grant) -> bool:
    return not (grant.is_for_name or grant.is_for_prefix)


def _check_spelling(grant: Grant) -> str:
    actions = dict.fromkeys([*_COMMON_ACTIONS, *_values_for(_ACTIONS_BY_SERVICE, grant.service)])
    kinds = _values_for(_KINDS_BY_SERVICE, grant.service)
    if unknown := [action for action in grant.actions if action not in actions]:
        return f"{grant.service} has no action {unknown[0]!r}; its actions are: {', '.join(actions)}"
    if grant.kind and grant.kind not in kinds:
        advice = f"its kinds are: {', '.join(kinds)}" if kinds else "omit --kind"
        return f"{grant.service} has no resource kind {grant.kind!r}; {advice}"
    if "execute" in grant.actions and grant.kind != "command":
        return "the action execute requires --kind command"
    names = (grant.start + grant.end if _is_for_range(grant) else grant.start).decode(errors="replace")
    if (grant.service == "registry" or grant.kind in ("service", "node", "command")) and names != names.lower():
        return "the names of services, nodes and commands must be lowercase in a grant"
    return ""


def _check_name(grant: Grant, name: str) -> str:
    if grant.is_for_name and not name:
        return "the name is empty"
    if grant.deny and "*" in name:
        return "names are not patterns; use --prefix with the text before the *"
    if grant.service not in _SERVICES_WITH_ARBITRARY_NAMES and name.startswith(
        ("arn:", "s3://", "http://", "https://")
    ):
        return "a grant takes the name of a resource, not its ARN or URL"
    invalid = {*name} - _CHARACTERS_BY_RESOURCE.get(grant.kind or grant.service, {*name})
    if grant.service == "search":
        invalid = {*name} & _NOT_IN_INDEX_NAMES
    if invalid:
        return f"no {grant.kind or grant.service} name contains {min(invalid)!r}"
    return ""


def _check_service_name(grant: Grant, name: str) -> str:
    if grant.service == "objects":
        bucket, slash, key = name.partition("/")
        if not _NAME_CHARACTERS.issuperset(bucket) or (slash and not bucket):
            return "the name of an object is BUCKET/KEY"
        if grant.is_for_name and (not key or (grant.deny and key.endswith("/"))):
            return f"--name selects one object; for a bucket or a folder, use --prefix {name.removesuffix('/')}/"
    elif grant.service == "scheduler" and name.startswith("default/"):
        if name != "default/" or (grant.deny and grant.is_for_prefix):
            return "the name of a schedule in the default group has no GROUP/ prefix"
    elif grant.kind == "command":
        import services.cache.node  # noqa: F401 - imported lazily, because it registers all commands of the cache
        from services.cache.commands.table import iter_all_commands

        commands = {part for each in iter_all_commands() for part in (each.name, each.name.partition("|")[0])}
        if not any(each == name if grant.is_for_name else each.startswith(name) for each in commands):
            return f"the cache has no command {name!r}; a subcommand is written as config|set"
    return ""


def _values_for(values_by_service: dict[str, list[str]], service: str) -> list[str]:
    return [value for name, values in values_by_service.items() if service in (name, ALL) for value in values]
