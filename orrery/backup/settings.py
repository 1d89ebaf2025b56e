"""Reads the settings to record in a backup of a registry-discovered cluster; a restore needs them."""

import json
import secrets
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from cluster.deployment.topology import Node
from cluster.service.settings_page import FILES_PATH, SETTINGS_PATH
from cluster.spec import ServiceSpec
from plugin.admin_client import Unreachable, admin_request
from plugin.credentials import token_from_environment

TIMEOUT_S = 5.0
USERS_KV_PEERS = "users.kv_peers"
LOCAL_SECTIONS = ("admin", "clock", "dev", "discovery", "faults", "membership", "registration", "tls")
LOCAL_SUFFIXES = ("_file", "listen", "advertise", ".members", ".member_id", ".added_members", ".cluster_token")


class ReportedSettings(NamedTuple):
    """The configuration of a service, as one of its processes reports it."""

    settings: dict[str, Any]
    secret_files: Sequence[str] = ()
    """The names of the secret files that exist for the process."""
    error: str = ""
    """The error message if no process of the service responded, otherwise empty."""
    has_users: bool = False
    """Whether the process is connected to the user store."""


def read_settings(nodes: Sequence[Node]) -> dict[str, ReportedSettings]:
    """Returns the recorded non-default settings of each service, as the first responding process reports them."""
    by_service: dict[str, list[Node]] = {}
    for node in nodes:
        by_service.setdefault(node.service.name, []).append(node)
    with ThreadPoolExecutor() as pool:
        return dict(zip(by_service, pool.map(_service_settings, by_service.values()), strict=True))


def _service_settings(nodes: Sequence[Node]) -> ReportedSettings:
    spec = nodes[0].service
    problem = ""
    for node in nodes:
        try:
            page, files = (
                admin_request(
                    node.host,
                    node.ports["admin"],
                    path,
                    TIMEOUT_S,
                    tls=node.client_certificate,
                    token=token_from_environment(),
                )
                for path in (SETTINGS_PATH, FILES_PATH)
            )
            if page.status == files.status == 200:
                settings = {
                    key: value for key, value in json.loads(page.body).items() if is_backed_up_setting(spec, key)
                }
                existing = json.loads(files.body)
                settings |= _replace_passwords(spec, existing)
                return ReportedSettings(
                    settings,
                    [name for name in spec.secret_files if f"{name}_file" in existing],
                    has_users=USERS_KV_PEERS in json.loads(page.body),
                )
            problem = f"{node.name} responds with status {page.status}"
        except (Unreachable, ValueError, AttributeError, TypeError) as error:
            problem = f"{node.name}: {error}"
    return ReportedSettings({}, error=problem)


def _replace_passwords(spec: ServiceSpec, existing: Sequence[str]) -> dict[str, str]:
    """Returns a random value for each password without which a restored service would admit every client.

    The admin port reports only that the password is set.
    """
    names = [variable.login_setting for variable in spec.environment if variable.login_setting]
    return {name: secrets.token_hex(16) for name in names if name in existing or f"{name}_file" in existing}


def secret_file_settings(spec: ServiceSpec) -> list[str]:
    """Returns the names of the settings that hold the paths of a service's secret files."""
    return [spec.secret_file_setting(name) for name in (*spec.secrets, *spec.secret_files)]


def is_backed_up_setting(spec: ServiceSpec, key: str) -> bool:
    """Returns whether backups include a setting. They omit addresses, members and files other than secrets."""
    if key in secret_file_settings(spec):
        return True
    section, is_in_section, _ = key.partition(".")
    if not is_in_section or section in LOCAL_SECTIONS or key.endswith(LOCAL_SUFFIXES):
        return False
    return key not in (*spec.needs, spec.console, USERS_KV_PEERS, *spec.local_settings)
