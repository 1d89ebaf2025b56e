"""Chooses the address that a single broker in a container advertises to each client.

Clients on the host and clients in other containers connect to the same port, but by different addresses. A Kafka
request does not name the address that the client used, so the broker infers it from the source of the connection.
"""

from contextlib import suppress

from net.http.address import check_address, split_address
from runtime.loopback import is_loopback
from runtime.real.routes import is_neighbor
from runtime.real.text_file import read_bytes_blocking

ADDRESS_BYTES_MAX = 512


def address_for_client(file: str, client_host: str, local_address: str) -> str:
    """Returns the published address in `file` if the client came through a port mapping, otherwise `local_address`.

    The file is read on every call, because a random published port is known only after the container has started.
    """
    if is_loopback(client_host):
        return local_address
    with suppress(OSError, ValueError):
        # Docker forwards a published port from the network's gateway or from an outside address. Other engines may
        # connect from the container's own address.
        if client_host == split_address(local_address)[0] or not is_neighbor(client_host):
            return check_address(read_bytes_blocking(file, ADDRESS_BYTES_MAX).decode().strip())
    return local_address
