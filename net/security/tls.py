"""TLS for all connections of a process, from the files in its configuration.

Each process has one certificate, for both its listeners and its outgoing connections. Renewed files are reloaded
without a restart: existing connections continue, and new ones use the new files.
"""

import asyncio
import logging
import ssl
from typing import Literal, Unpack

import msgspec

from runtime import ClientTlsOptions, ListenOptions, Net, Stream, StreamFactory

RELOAD_S = 60.0

_log = logging.getLogger(__name__)


class TlsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[tls]` configuration section: the certificate, key and CA files, and client authentication."""

    certificate_file: str = ""
    """PEM file with this process's certificate and any intermediates. It must name the hosts at which others reach the
    process. Empty: TLS is disabled.
    """
    key_file: str = ""
    """The certificate's private key, in PEM, without a password."""
    ca_file: str = ""
    """PEM file with the CA certificates that this process trusts to verify its peers."""
    client_certificates: Literal["off", "required"] = "off"
    """The client certificate policy. With "required", clients must present a certificate signed by the CA. Connections
    between the cluster's processes always require one.
    """

    def __post_init__(self) -> None:
        files = (self.certificate_file, self.key_file, self.ca_file)
        if any(files) and not all(files):
            raise ValueError("tls needs all of certificate_file, key_file and ca_file, or none of them")


class TlsFiles:
    """TLS contexts loaded from the configured files. Raises OSError or ValueError if the files are unusable."""

    def __init__(self, section: TlsSection) -> None:
        self._section = section
        self._clients = {protocol: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) for protocol in ("h2", "http/1.1")}
        self._servers = {
            (required, first): ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            for required in (False, True)
            for first in ("http/1.1", "h2")
        }
        for context in (*self._clients.values(), *self._servers.values()):
            context.minimum_version = ssl.TLSVersion.TLSv1_2
        for protocol, context in self._clients.items():
            context.set_alpn_protocols([protocol])
        for (required, first), context in self._servers.items():
            context.verify_mode = ssl.CERT_REQUIRED if required else ssl.CERT_NONE
            context.set_alpn_protocols([first, "h2" if first == "http/1.1" else "http/1.1"])
        self._load()

    def client_context(self, protocol: Literal["h2", "http/1.1"] = "h2") -> ssl.SSLContext:
        return self._clients[protocol]

    def server_context(
        self, *, certificates_required: bool, first: Literal["h2", "http/1.1"] = "http/1.1"
    ) -> ssl.SSLContext:
        """Returns the server TLS context. `first` is the preferred ALPN protocol for clients that offer both, such as
        browsers and curl. gRPC clients offer only h2, and most services serve only gRPC over h2.
        """
        return self._servers[certificates_required, first]

    def new_context(self, protocol: str, *, is_server: bool, certificates_required: bool = True) -> ssl.SSLContext:
        """Returns a context for another ALPN protocol. It keeps the current files, also after they are renewed."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = ssl.CERT_REQUIRED if certificates_required else ssl.CERT_NONE
        context.set_alpn_protocols([protocol])
        self._load_into(context)
        return context

    async def reload_periodically(self) -> None:
        """Reloads the files periodically. Unusable files, such as partially written ones, are ignored."""
        while True:
            await asyncio.sleep(RELOAD_S)
            try:
                TlsFiles(self._section)  # Validates the files before the contexts in use are changed.
                self._load()
            except (OSError, ValueError) as error:
                _log.error("renewed certificates cannot be used; keeping the old ones", extra={"reason": str(error)})

    def _load(self) -> None:
        for context in (*self._clients.values(), *self._servers.values()):
            self._load_into(context)

    def _load_into(self, context: ssl.SSLContext) -> None:
        section = self._section
        try:
            context.load_cert_chain(section.certificate_file, section.key_file, password=_empty_password_callback)
            context.load_verify_locations(section.ca_file)
        except ssl.SSLError as error:
            raise ValueError(
                f"{section.certificate_file}, {section.key_file} or {section.ca_file}: {error.reason or error}"
            ) from error


def peer_common_name(transport: asyncio.BaseTransport) -> str:
    """Returns the common name of the peer's verified certificate, or an empty string."""
    certificate = transport.get_extra_info("peercert") or {}
    for relative_name in certificate.get("subject", ()):
        for key, value in relative_name:
            if key == "commonName":
                common_name: str = value
                return common_name
    return ""


def _empty_password_callback() -> str:
    """Returns an empty password, so that OpenSSL does not prompt on the terminal."""
    return ""


class TlsNet:
    """Wraps a `Net` so that every stream uses TLS. Datagrams are unchanged."""

    def __init__(
        self,
        net: Net,
        files: TlsFiles,
        *,
        certificates_required: bool,
        protocol: Literal["h2", "http/1.1"] = "h2",
        first: Literal["h2", "http/1.1"] = "http/1.1",
    ) -> None:
        """Wraps `net`. With `certificates_required`, clients must present a certificate. Outgoing connections offer
        `protocol` in ALPN, and listeners prefer `first`.
        """
        self._first = first
        self._protocol = protocol
        self._net = net
        self.datagram = net.datagram
        """The wrapped network's datagram interface, which does not use TLS."""
        self._files = files
        self._certificates_required = certificates_required

    async def listen(
        self, protocol_factory: StreamFactory, host: str, port: int, **options: Unpack[ListenOptions]
    ) -> asyncio.Server:
        """Accepts connections on `host:port`. The `tls` option overrides this process's own context."""
        if options.get("tls") is None:
            options["tls"] = self._files.server_context(
                certificates_required=self._certificates_required, first=self._first
            )
        return await self._net.listen(protocol_factory, host, port, **options)

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        """Opens a connection and verifies the host's certificate. Raises OSError, including `ssl.SSLError`."""
        context = tls.get("tls") or self._files.client_context(self._protocol)
        name = tls.get("server_hostname") or host
        return await self._net.connect(protocol_factory, host, port, tls=context, server_hostname=name)
