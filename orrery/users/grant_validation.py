"""Finds grants that can never match a request. A misspelled denial would otherwise deny nothing."""

from functools import cache

from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.users.records import ALL, Grant
from plugin.errors import OperatorError
from plugin.grants import COMMON_ACTIONS, GrantRules, ResourceRules
from runtime.terminal import print_error

_RULES_MODULE = "operations.grants"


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
    resource = _resource_rules(grant)
    if resource.actions and not set(grant.actions).issubset(resource.actions):
        return f"the actions on a {grant.kind or grant.service} are: {', '.join(resource.actions)}"
    if _is_for_range(grant):
        is_empty = grant.end != b"" and grant.end <= grant.start
        return "the range is empty; START must sort before END" if is_empty else ""
    return _check_name(grant, resource)


@cache
def _service_rules(service: str) -> GrantRules:
    """Returns a service's rules. Those for ALL have the kinds and the actions of every service."""
    services = services_with_module(_RULES_MODULE)
    if service == ALL:
        all_rules = [_service_rules(name) for name in services]
        return GrantRules(
            kinds={kind: resource for rules in all_rules for kind, resource in rules.kinds.items()},
            extra_actions=[action for rules in all_rules for action in rules.extra_actions],
        )
    return import_service_module(service, _RULES_MODULE).GRANT_RULES if service in services else GrantRules()


def _resource_rules(grant: Grant) -> ResourceRules:
    rules = _service_rules(grant.service)
    return rules.kinds[grant.kind] if grant.kind else rules.default


def _is_for_range(grant: Grant) -> bool:
    return not (grant.is_for_name or grant.is_for_prefix)


def _check_spelling(grant: Grant) -> str:
    rules = _service_rules(grant.service)
    general_actions = [*COMMON_ACTIONS, *rules.extra_actions]
    kind_by_action = {action: kind for kind, resource in rules.kinds.items() for action in resource.actions}
    actions = dict.fromkeys([*general_actions, *kind_by_action])
    if unknown := [action for action in grant.actions if action not in actions]:
        return f"{grant.service} has no action {unknown[0]!r}; its actions are: {', '.join(actions)}"
    if grant.kind and grant.kind not in rules.kinds:
        advice = f"its kinds are: {', '.join(rules.kinds)}" if rules.kinds else "omit --kind"
        return f"{grant.service} has no resource kind {grant.kind!r}; {advice}"
    resource = _resource_rules(grant)
    for action in grant.actions:
        if action not in general_actions and action not in resource.actions:
            return f"the action {action} requires --kind {kind_by_action[action]}"
    encoded_names = grant.start + grant.end if _is_for_range(grant) else grant.start
    names = encoded_names.decode(errors="replace")
    if resource.is_lowercase and names != names.lower():
        return "the names of services, nodes and commands must be lowercase in a grant"
    return ""


def _check_name(grant: Grant, resource: ResourceRules) -> str:
    name = grant.start.decode(errors="replace")
    if grant.is_for_name and not name:
        return "the name is empty"
    if grant.deny and "*" in name:
        return "names are not patterns; use --prefix with the text before the *"
    if name.startswith(("arn:", "s3://", "http://", "https://")) and not _service_rules(grant.service).allows_urls:
        return "a grant takes the name of a resource, not its ARN or URL"
    invalid = set(name) & resource.forbidden_characters
    if resource.allowed_characters is not None:
        invalid |= set(name) - resource.allowed_characters
    if invalid:
        return f"no {grant.kind or grant.service} name contains {min(invalid)!r}"
    return resource.check_name(grant, name) if resource.check_name else ""
