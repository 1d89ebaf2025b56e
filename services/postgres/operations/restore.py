"""Selects Patroni's keys, which describe the members of the old cluster and must not be restored."""

from collections.abc import Mapping

from services.postgres.spec import PATRONI_PREFIX

DELETED_BY_RECOVERY = (PATRONI_PREFIX,)
"""Older keys could name a former primary or replica as having every commit. Without keys, members compare their WAL."""


def obsolete_keys(stored: Mapping[bytes, bytes]) -> list[bytes]:
    """Returns Patroni's keys in kv's system group."""
    return [key for key in stored if key.startswith(PATRONI_PREFIX)]
