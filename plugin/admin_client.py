"""A minimal socket-based client for admin ports. It must start quickly, because container health checks run often."""

import socket
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from cluster.deployment.topology import ClientCertificate

RESPONSE_BYTES_MAX = 4 * 1024 * 1024


class Unreachable(Exception):
    """The admin port returned no usable response. The message gives the cause."""


class AdminResponse(NamedTuple):
    """The response of an admin port."""

    status: int
    body: bytes
    headers: dict[str, str]


def admin_request(
    host: str,
    port: int,
    path: str,
    timeout_s: float = 2.0,
    accept: str = "text/plain",
    tls: "ClientCertificate | None" = None,
    token: str = "",
    *,
    method: str = "GET",
    body: bytes = b"",
) -> AdminResponse:
    """Sends a request and returns the response. Raises Unreachable. The timeout applies per socket operation."""
    authorization = f"authorization: Bearer {token}\r\n" if token else ""
    request = f"{method} {path} HTTP/1.1\r\nhost: {host}:{port}\r\naccept: {accept}\r\nconnection: close\r\n"
    request += "" if method == "GET" else f"content-length: {len(body)}\r\n"
    request += f"user-agent: orrery-internal\r\n{authorization}\r\n"  # Importing `net.bearer` would load asyncio.
    response = bytearray()
    try:
        with _connect(host, port, timeout_s, tls) as connection:
            connection.sendall(request.encode("latin-1") + body)
            while part := connection.recv(65536):
                response += part
                if len(response) > RESPONSE_BYTES_MAX:
                    raise Unreachable("the response is too large")
    except OSError as error:
        raise Unreachable(error.strerror or str(error) or type(error).__name__) from error
    head, separator, body = bytes(response).partition(b"\r\n\r\n")
    status_line = head.split(b" ", 2)
    if (
        not separator
        or len(status_line) < 2
        or not status_line[0].startswith(b"HTTP/1.")
        or not status_line[1].isdigit()
    ):
        raise Unreachable("the response is not HTTP")
    fields = (line.partition(":") for line in head.decode("latin-1").split("\r\n")[1:])
    return AdminResponse(int(status_line[1]), body, {name.lower(): value.strip() for name, _, value in fields})


def _connect(host: str, port: int, timeout_s: float, tls: "ClientCertificate | None") -> socket.socket:
    connection = socket.create_connection((host, port), timeout=timeout_s)
    if tls is None:
        return connection
    import ssl  # Takes 10 ms, and a container's health check runs every two seconds.

    try:
        context = ssl.create_default_context(cafile=tls.ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Certificates that release 0.4 issued fail this check.
        context.load_cert_chain(tls.certificate, tls.key)
        return context.wrap_socket(connection, server_hostname=host)
    except BaseException:
        connection.close()
        raise
