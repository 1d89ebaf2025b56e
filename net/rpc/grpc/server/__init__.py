"""The gRPC server.

The `server` listens. A `sniffer` detects HTTP/2 or HTTP/1.1 from a client's first bytes. A `connection` parses each
request's headers (`method`) and creates a `call`, which `workers` run and which sends through a `response_writer`.
`addresses` holds the limits shared by all connections from one client address.
"""

from net.rpc.grpc.server.connected_client import ServerOptions
from net.rpc.grpc.server.server import Server

__all__ = ["Server", "ServerOptions"]
