"""The keys in kv's system group that describe a cluster, and that a restore therefore deletes."""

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
