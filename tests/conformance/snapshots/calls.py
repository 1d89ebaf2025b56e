"""The parts that the operations share."""

from typing import Any

from tests.conformance.clock.apis import request

LIFETIME_S = 30 * 60


class Rejected(Exception):
    """A service has rejected a request because of its data."""


def send(method: str, url: str, body: object = None) -> Any:
    """Returns the JSON of a successful response. Raises Rejected."""
    response = request(method, url, body)
    assert response.status < 500, response.data
    if response.status >= 300:
        raise Rejected(f"status {response.status}")
    return response.json() if response.data else None


def queue_arn(name: str) -> str:
    return f"arn:aws:sqs:us-east-1:000000000000:{name}"
