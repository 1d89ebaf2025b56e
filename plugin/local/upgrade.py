"""Repairs what earlier releases stored in `state.json`. The repairs run whenever the file is loaded.

They do not change the file's format number, because the previous release reads the file during a rolling upgrade.
"""

from typing import Any

_MOVED_NODES = {"objects-5": 190}
"""The former port offset of each node that release 0.3 moved. Existing clusters keep those ports."""
_SECRET_KEY_SETTINGS = ("aws.root_secret_key", "objects.root_secret_key")


def upgrade_state(document: dict[str, Any]) -> None:
    """Updates the decoded file in place."""
    former_ports = {name: port for name, port in _MOVED_NODES.items() if name in document["nodes"]}
    document.setdefault("first_ports", former_ports)
    # Release 0.4 could store this name and these settings, with which no node starts.
    if document["host"] == "localhost":
        document["host"] = "127.0.0.1"
    for settings in document.get("settings", {}).values():
        for path in _SECRET_KEY_SETTINGS:
            settings.pop(path, None)
