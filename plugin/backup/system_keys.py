"""The keys in kv's system group that a restore or a recovery deletes, because older values would be wrong."""

from collections.abc import Mapping

from cluster.deployment.catalog import import_service_module, services_with_module

IDENTITY_KEY = b"/orrery/cluster/identity"
"""The key of the cluster's identity, which the first backup assigns."""


def obsolete_system_keys(stored: Mapping[bytes, bytes]) -> list[bytes]:
    """Returns the keys of kv's system group that a restore deletes because they describe the old cluster.

    A service that stores such keys selects them with `obsolete_keys` in its `operations/restore.py`.
    """
    part = "operations.restore"
    keys = [
        key
        for service in services_with_module(part)
        for key in import_service_module(service, part).obsolete_keys(stored)
    ]
    return [*keys, IDENTITY_KEY] if IDENTITY_KEY in stored else keys


def prefixes_deleted_by_recovery() -> list[bytes]:
    """Returns the prefixes that `orrery recover` deletes: `DELETED_BY_RECOVERY` of each `operations/restore.py`."""
    part = "operations.restore"
    modules = (import_service_module(service, part) for service in services_with_module(part))
    return [prefix for module in modules for prefix in getattr(module, "DELETED_BY_RECOVERY", ())]
