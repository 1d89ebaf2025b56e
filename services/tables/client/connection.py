"""The addresses and credentials with which a client reaches the catalog, the object store and the brokers."""

from msgspec import Struct

from net.security.tls import TlsSection


class Connection(Struct, frozen=True, kw_only=True):
    """The settings of a client. It contains secrets, so it is passed to the worker on its standard input."""

    catalog_url: str
    admin_url: str
    """The URL of the JSON API of the tables service."""
    s3_urls: tuple[str, ...]
    access_key: str
    secret_key: str
    session_token: str = ""
    region: str
    brokers: tuple[str, ...] = ()
    token: str = ""
    """The token for the catalog and the brokers. It is empty in a cluster without users."""
    tls: TlsSection = TlsSection()
