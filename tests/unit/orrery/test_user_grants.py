"""Tests the validation and the audit entries of `orrery users grants`."""

from argparse import Namespace

import pytest

from cluster.users.changes import Change
from cluster.users.directory import Directory
from cluster.users.records import Grant
from orrery.users.edits import edit, list_rows
from orrery.users.grant_validation import validate_grant
from plugin.errors import OperatorError
from runtime.real import SystemClock, SystemRandomness
from tests.unit.cluster.users.local_users import LocalUsers


@pytest.fixture
def change():
    change = Change(Directory({}), SystemRandomness())
    change.add_role("app")
    return change


def deny(change, service, actions, kind="", name=None, verb="add"):
    grant = {"service": service, "actions": actions, "kind": kind, "resource": name, "prefix": None, "range": None}
    edit(Namespace(action="grants", verb=verb, role="app", deny=True, **grant), change)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("cache", "wirte"), "no action 'wirte'"),
        (("objects", "read,delete"), "no action 'delete'"),
        (("broker", "write", "topics"), "no resource kind 'topics'"),
        (("kv", "read", "key"), "omit --kind"),
        (("cache", "execute", "", "eval"), "requires --kind command"),
        (("cache", "execute", "command", "EVAL"), "lowercase"),
        (("registry", "write", "", "Web"), "lowercase"),
        (("objects", "read", "", "photos"), "use --prefix photos/$"),
        (("objects", "read", "", "photos/2024/"), "use --prefix photos/2024/$"),
        (("objects", "read", "", "/photos/a"), "BUCKET/KEY"),
        (("search", "read", "", "logs-*"), "not patterns"),
        (("search", "read", "", "a,b"), "no search name contains ','"),
        (("cache", "read", "", "secret:*"), "not patterns"),
        (("cache", "read", "command", "get"), "actions on a command"),
        (("cache", "execute", "command", "config set"), "no command 'config set'"),
        (("broker", "delete", "queue", "jobs"), "actions on a queue"),
        (("broker", "read", "", "arn:aws:sqs:us-east-1:000000000000:jobs"), "not its ARN"),
        (("documents", "read", "", "orders/index/by-day"), "no documents name contains '/'"),
        (("scheduler", "write", "", "default/nightly"), "default group"),
        (("kv", "read", "", ""), "name is empty"),
    ],
)
def test_a_grant_that_cannot_match_is_rejected(change, arguments, message):
    with pytest.raises(OperatorError, match=message):
        deny(change, *arguments)


def test_the_actions_and_kinds_of_each_protocol_are_accepted(change):
    deny(change, "broker", "alter,describe_configs", "cluster")
    deny(change, "cache", "execute", "command", "eval")
    deny(change, "*", "*", "queue", "Jobs")
    deny(change, "console", "admin")
    deny(change, "notifications", "write", "inbox")
    assert len(change.role("app").grants) == 5


def test_an_invalid_grant_can_be_removed(change):
    change.update_role("app", grants=(Grant("cache", ("wirte",), deny=True),))
    deny(change, "cache", "wirte", verb="remove")
    assert change.role("app").grants == ()


@pytest.mark.parametrize(
    "grant",
    [Grant("objects", ("read",)).for_name(b"photos"), Grant("broker", ("read", "describe"), kind="queue")],
)
def test_an_allowance_that_cannot_match_is_accepted_with_a_warning(grant, capsys):
    validate_grant(grant)
    assert "warning: the grant is invalid" in capsys.readouterr().err
    with pytest.raises(OperatorError, match="no action 'wirte'"):
        validate_grant(Grant(grant.service, ("wirte",)))


def test_an_empty_range_is_rejected():
    with pytest.raises(OperatorError, match="range is empty"):
        validate_grant(Grant("kv", ("read",), b"b", b"a", deny=True))


def test_a_stored_pattern_denies_its_prefix_and_is_reported(capsys):
    users = LocalUsers("search", SystemClock())
    grants = Grant("*", ("read",)), Grant("search", ("read",), deny=True).for_name(b"pay-*")
    users.set_user("ann")
    users.commit(lambda change: (change.add_role("app"), change.update_role("app", grants=grants)))
    users.commit(lambda change: change.update_user("ann", roles=("app",)))
    ann = users.access.principal(users.directory.users["ann"])
    assert ann.allows("read", "payroll")
    assert not ann.allows("read", "pay-2024")
    list_rows(Namespace(action="roles"), users.directory)
    assert "the role app has an invalid grant on search 'pay-*'" in capsys.readouterr().err


def test_the_audit_entry_names_the_grant(change):
    for verb in "add", "remove":
        deny(change, "broker", "write", "queue", "jobs", verb)
        assert change.summary[-1] == f"set grants of role app ({verb} deny broker write on queue 'jobs')"
