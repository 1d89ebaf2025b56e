"""Makes Python's HTTP clients use the gateway as their proxy for servers on loopback. It runs in Python 3.8 or later.

Python imports this module at startup. Each client library is patched when the application imports it.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import module_from_spec
from types import ModuleType
from typing import Any
from urllib.parse import urlsplit

_HTTP_PORT = 80
"""The port that clients of Unix sockets name, as Docker's does. No test's server listens on it."""
_PROXY = urlsplit(os.environ.get("ORRERY_HTTP_PROXY", ""))
_CLUSTER_PORTS = os.environ.get("_ORRERY_CLUSTER_PORTS", "").split(",")


def _is_proxied(host: str, port: int | None) -> bool:
    is_loopback_ipv4 = host.startswith("127.") and host.replace(".", "").isdecimal()
    is_loopback = is_loopback_ipv4 or host in ("localhost", "::1")
    return is_loopback and port not in (None, _HTTP_PORT) and str(port) not in _CLUSTER_PORTS


def _origin(host: str, port: int) -> str:
    return f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"


def _patch_http_client(module: Any) -> None:
    """Patches the base of urllib, urllib3 and requests."""
    original = module.HTTPConnection.putrequest
    socket = module.socket

    def putrequest(self: Any, method: str, url: str, *arguments: Any, **options: Any) -> Any:
        is_plain = self.default_port == _HTTP_PORT and not self._tunnel_host and url.startswith("/")
        if is_plain and self.sock is None and _is_proxied(self.host, self.port):
            self.sock = socket.create_connection((_PROXY.hostname, _PROXY.port), self.timeout)
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._orrery_socket = self.sock
        if is_plain and self.sock is not None and self.sock is getattr(self, "_orrery_socket", None):
            url = _origin(self.host, self.port) + url
        return original(self, method, url, *arguments, **options)

    module.HTTPConnection.putrequest = putrequest


def _patch_httpcore(module: Any) -> None:
    """Patches the base of httpx."""

    def patch(pool_class: type, method_name: str) -> None:
        original = getattr(pool_class, method_name)

        def handle(self: Any, request: Any) -> Any:
            url = request.url
            host = url.host.decode()
            has_proxy = type(self) is not pool_class or getattr(self, "_proxy", None) is not None
            is_plain = url.scheme == b"http" and self._http1 and self._uds is None
            if is_plain and not has_proxy and _is_proxied(host, url.port):
                target = _origin(host, url.port).encode() + url.target
                request.url = module.URL(scheme="http", host=_PROXY.hostname, port=_PROXY.port, target=target)
            return original(self, request)

        setattr(pool_class, method_name, handle)

    patch(module.ConnectionPool, "handle_request")
    patch(module.AsyncConnectionPool, "handle_async_request")


def _patch_aiohttp(module: Any) -> None:
    original = module.ClientRequest.update_proxy

    def update_proxy(self: Any, proxy: Any, *arguments: Any) -> Any:
        url = self.url
        if proxy is None and url.scheme == "http" and _is_proxied(url.host, url.port):
            proxy = type(url)(_PROXY.geturl())
        return original(self, proxy, *arguments)

    module.ClientRequest.update_proxy = update_proxy


_PATCHES = {"http.client": _patch_http_client, "httpcore": _patch_httpcore, "aiohttp": _patch_aiohttp}


def _apply_patch(module: ModuleType) -> None:
    try:
        _PATCHES[module.__name__](module)
    except AttributeError as error:
        print(f"orrery: warning: --http does not support this version of {module.__name__}: {error}", file=sys.stderr)


class _PatchingLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _apply_patch(module)


class _PatchingFinder:
    def find_spec(self, name: str, path: Any, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in _PATCHES:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None
        spec.loader = _PatchingLoader(name, spec.loader.path)
        return spec


def _install() -> None:
    sys.meta_path.insert(0, _PatchingFinder())
    for name in _PATCHES.keys() & sys.modules.keys():
        _apply_patch(sys.modules[name])


def _run_hidden_module() -> None:
    """Runs the `sitecustomize` of the interpreter or the application, which this one precedes on the path."""
    own_directory = os.path.dirname(__file__)  # noqa: PTH120 - importing pathlib would slow every start
    spec = PathFinder.find_spec(__name__, [entry for entry in sys.path if entry != own_directory])
    if spec is not None and spec.loader is not None:
        module = module_from_spec(spec)
        sys.modules[__name__] = module
        spec.loader.exec_module(module)


if __name__ == "sitecustomize":
    if _PROXY.port:
        _install()
    _run_hidden_module()
