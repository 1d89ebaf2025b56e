"""A small HTTP/1.1 server (`server.py`), a pooling client (`client.py`) and a client for untrusted servers
(`fetch.py`). `reader.py` parses messages for all of them and for the gateway.
"""

from net.http.body import BodyStream, IncompleteBody
from net.http.client import ClientLimits, HttpClient
from net.http.client_connection import BadResponse
from net.http.message import (
    Handler,
    Headers,
    HttpError,
    HttpLimits,
    Request,
    Response,
    json_response,
    text_error_response,
)
from net.http.origins import with_origin_check
from net.http.path_templates import PathTemplates
from net.http.server import HttpConnections, HttpServer
from net.http.url import Url, parse_url

__all__ = [
    "BadResponse",
    "BodyStream",
    "ClientLimits",
    "Handler",
    "Headers",
    "HttpClient",
    "HttpConnections",
    "HttpError",
    "HttpLimits",
    "HttpServer",
    "IncompleteBody",
    "PathTemplates",
    "Request",
    "Response",
    "Url",
    "json_response",
    "parse_url",
    "text_error_response",
    "with_origin_check",
]
