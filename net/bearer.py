"""Attaches a bearer token or the internal user agent to the gRPC channels and HTTP clients of a network."""

from runtime import Net

INTERNAL_CLIENT = "orrery-internal"
"""The name with which Orrery's own clients identify themselves, so that the request log can skip their requests."""


class BearerNet:
    """A `Net` whose gRPC and HTTP clients identify themselves. Use it only for servers that may see the token."""

    def __init__(self, net: Net, authorization: str, *, is_internal: bool) -> None:
        self.authorization = authorization
        self.is_internal = is_internal
        self.connect = net.connect
        self.listen = net.listen
        self.datagram = net.datagram


def with_token(net: Net, token: str) -> Net:
    """Returns a network whose clients send `token`, or `net` itself if the token is empty."""
    return BearerNet(net, f"Bearer {token}", is_internal=is_internal(net)) if token else net


def as_internal(net: Net) -> Net:
    """Returns a network whose clients send INTERNAL_CLIENT as their user agent."""
    return BearerNet(net, authorization_of(net), is_internal=True)


def is_internal(net: Net) -> bool:
    """Returns whether the clients on `net` are Orrery's own."""
    return isinstance(net, BearerNet) and net.is_internal


def authorization_of(net: Net) -> str:
    """Returns the value of the Authorization header for clients on `net`, or an empty string."""
    return net.authorization if isinstance(net, BearerNet) else ""


def token_of(net: Net) -> str:
    """Returns the token for clients on `net` whose protocol has its own login, or an empty string."""
    return authorization_of(net).removeprefix("Bearer ")


def default_headers(net: Net) -> list[tuple[str, str]]:
    """Returns the header fields with which HTTP clients on `net` identify themselves."""
    fields = ("authorization", authorization_of(net)), ("user-agent", INTERNAL_CLIENT if is_internal(net) else "")
    return [field for field in fields if field[1]]
