"""Attaches a bearer token to the gRPC channels and HTTP clients that are created on a network."""

from runtime import Net

INTERNAL_CLIENT = "orrery-internal"
"""The name with which Orrery's own clients identify themselves, so that the request log can skip their requests."""


class BearerNet:
    """A `Net` whose gRPC and HTTP clients send a token. Use it only for servers that may see the token."""

    def __init__(self, net: Net, token: str) -> None:
        self.authorization = f"Bearer {token}"
        self.connect, self.listen, self.datagram = net.connect, net.listen, net.datagram


def with_token(net: Net, token: str) -> Net:
    """Returns a network whose clients send `token`, or `net` itself if the token is empty."""
    return BearerNet(net, token) if token else net


def authorization_of(net: Net) -> str:
    """Returns the value of the Authorization header for clients on `net`, or an empty string."""
    return net.authorization if isinstance(net, BearerNet) else ""


def token_of(net: Net) -> str:
    """Returns the token for clients on `net` whose protocol has its own login, or an empty string."""
    return authorization_of(net).removeprefix("Bearer ")
