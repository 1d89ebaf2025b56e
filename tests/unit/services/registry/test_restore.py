"""A restored registry keeps the applications' instances and drops the old cluster's processes."""

from orrery.monitoring.registry_discovery import MEMBERSHIP_NOTES
from services.registry.checks.nodes import membership_check_definition
from services.registry.domain import CheckDefinition, CheckKind, CheckState, Health, Instance, RegistryNode
from services.registry.operations.restore import obsolete_keys
from services.registry.records import (
    CheckRecord,
    HeartbeatRecord,
    Key,
    KeyKind,
    ProcessRecord,
    encode_key,
    encode_value,
)

OWN = {"admin": "10.0.0.1:2381", "version": "1"}


def node(name, *, is_member):
    check = {
        Key(KeyKind.CHECK, name, "serfHealth"): CheckRecord(membership_check_definition(0), CheckState(Health.PASSING))
    }
    return {Key(KeyKind.NODE, name): RegistryNode(name, "10.0.0.1")} | (check if is_member else {})


def instance(name, instance_id, service, metadata):
    check = CheckDefinition(f"service:{instance_id}", "check", CheckKind.TTL, instance_id, ttl_ms=1000)
    return {
        Key(KeyKind.INSTANCE, name, instance_id): Instance(name, instance_id, service, metadata=metadata),
        Key(KeyKind.CHECK, name, check.id): CheckRecord(check, CheckState(Health.PASSING)),
        Key(KeyKind.BEAT, name, check.id): HeartbeatRecord(1),
    }


def test_only_the_old_processes_are_deleted():
    obsolete = (
        node("kv-4", is_member=True)
        | instance("kv-4", "kv-4", "kv", OWN)
        | node("lock-2", is_member=True)
        | instance("registry-1", "registry-1", "registry", OWN)
        | instance("registry-1", "consul", "consul", {})
        | {Key(KeyKind.PROCESS, "registry-1"): ProcessRecord()}
    )
    kept = (
        node("registry-1", is_member=True)
        | instance("registry-1", "sidecar", "web", {})
        | node("orrery", is_member=False)
        | instance("orrery", "web-1", "web", OWN)
        | node("db", is_member=False)
    )
    stored = {encode_key(key): encode_value(record) for key, record in (obsolete | kept).items()}
    assert sorted(obsolete_keys(stored | {b"/orrery/moved": b""})) == sorted(map(encode_key, obsolete))


def test_commands_recognize_the_check_of_a_process():
    assert membership_check_definition(0).notes == MEMBERSHIP_NOTES
