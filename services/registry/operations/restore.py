"""Selects the registry's records that a restored cluster must not inherit."""

from collections.abc import Mapping

from cluster.presence.identity import is_orrery_process
from services.registry.checks.nodes import is_member_check
from services.registry.consul_registration import NAME as CONSUL
from services.registry.domain import Instance, fold_case
from services.registry.records import CheckRecord, Key, KeyKind, Record, decode_key, decode_value, encode_key


def obsolete_keys(stored: Mapping[bytes, bytes]) -> list[bytes]:
    """Returns the keys in kv's system group that describe the processes of the old cluster.

    Those processes may still run, and the restored gateway would send requests to them. Applications' instances are
    kept, and so is every node that hosts one.
    """
    records: dict[Key, Record] = {}
    for raw_key, value in stored.items():
        key = decode_key(raw_key)
        if key is not None:
            records[key] = decode_value(key, value)
    instances = {key: record for key, record in records.items() if isinstance(record, Instance)}
    checks = {key: record.definition for key, record in records.items() if isinstance(record, CheckRecord)}

    obsolete = {
        key for key, instance in instances.items() if is_orrery_process(instance.id, instance.node, instance.metadata)
    }
    # The name in the key of an instance or a check is its node.
    cluster_nodes = {key.name for key in obsolete}
    cluster_nodes |= {key.name for key, check in checks.items() if is_member_check(check)}
    obsolete |= {Key(KeyKind.INSTANCE, node, CONSUL) for node in cluster_nodes}

    application_nodes = {key.name for key in instances.keys() - obsolete}
    obsolete_nodes = cluster_nodes - application_nodes
    for key, check in checks.items():
        instance_key = Key(KeyKind.INSTANCE, key.name, fold_case(check.instance_id))
        if key.name in obsolete_nodes or instance_key in obsolete:
            obsolete |= {key, Key(KeyKind.BEAT, key.name, key.id)}
    obsolete |= {Key(KeyKind.NODE, node) for node in obsolete_nodes}
    return [encode_key(key) for key in records if key in obsolete or key.kind is KeyKind.PROCESS]
