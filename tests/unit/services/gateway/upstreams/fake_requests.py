"""A fake request with only the attributes that server selection uses."""

from types import SimpleNamespace
from typing import Any

from services.gateway.upstreams.request_copy import DISCARD_SINK


def fake_request(host: str = "10.0.0.1", **fields: str) -> Any:
    """Returns a fake request with the given headers."""
    sent = {name.replace("_", "-").encode(): value.encode() for name, value in fields.items()}
    sender = SimpleNamespace(address=host, scheme="http")
    head = SimpleNamespace(fields=list(sent.items()))
    return SimpleNamespace(original_client=sender, reply=DISCARD_SINK, header=sent.get, head=head)
