"""The gateway's authentication providers: token issuers and API keys. They persist across route reloads."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from cluster.oidc.issuers import FILE_POLL_INTERVAL_S, Issuer
from cluster.oidc.options import IssuerOptions, LoginOptions
from cluster.oidc.refreshed_document import RefreshedDocument
from runtime import Clock, Net, Randomness
from runtime.real.text_file import read_text
from runtime.tasks import TaskScope
from services.gateway.auth.api_keys import ApiKey, parse_keys
from services.gateway.auth.filter import AuthFilter, Document
from services.gateway.auth.options import AuthOptions
from services.gateway.cors import CorsOptions
from services.gateway.proxy.exchange import Filter

if TYPE_CHECKING:
    from cluster.oidc.login import RelyingParty
    from cluster.users.process_users import ProcessUsers

BYTES_MAX = 16 * 1024 * 1024
"""Maximum size of the API key file in bytes."""


class AuthProviders:
    """Creates the authentication filters of routes and keeps their keys up to date."""

    def __init__(
        self,
        net: Net,
        clock: Clock,
        api_keys_file: str = "",
        cluster_keys: Sequence[bytes] = (),
        users: "ProcessUsers | None" = None,
    ) -> None:
        """Creates the providers. They use `net` to connect to token issuers outside the cluster."""
        self._net = net
        self._clock = clock
        self._issuers: dict[str, Issuer] = {}
        read = partial(_read_api_key_file, api_keys_file)
        self._api_keys: RefreshedDocument[dict[str, ApiKey]] = RefreshedDocument("API keys", read, parse_keys)
        self._takes_api_keys = False
        self._has_cluster_key = bool(cluster_keys)
        self._cookie_keys = cluster_keys
        self._logins: dict[str, RelyingParty] = {}
        self._changed = asyncio.Event()
        self.users = users

    def update(self, issuers: Mapping[str, IssuerOptions], *, takes_api_keys: bool) -> None:
        """Applies the token issuers of a new route file. Unchanged issuers keep their verification keys."""
        previous, self._issuers = self._issuers, {}
        for name, options in issuers.items():
            issuer = previous.get(name)
            if issuer is None or issuer.options != options:
                issuer = Issuer(name, options, self._net)
            self._issuers[name] = issuer
        self._takes_api_keys = takes_api_keys
        self._changed.set()

    def create_filter(self, options: AuthOptions, cors: CorsOptions | None = None) -> AuthFilter:
        issuers = [self._issuers[name] for name in options.issuers]
        if not options.users:
            return AuthFilter(options, issuers, self._api_keys, self._clock)
        from services.gateway.auth.user_filter import UserFilter  # Only a gateway with such a route needs this code.

        return UserFilter(options, issuers, self._api_keys, self._clock, users=self.users, cors=cors)

    def update_logins(self, logins: Mapping[str, LoginOptions], random: Randomness) -> None:
        """Applies the logins of a new route file. Unchanged logins keep their provider's cached configuration."""
        previous, self._logins = self._logins, {}
        for name, options in logins.items():
            from cluster.oidc.login import RelyingParty  # Only a gateway with logins needs this code.

            self._cookie_keys = self._cookie_keys or [random.bytes(32)]
            party = previous.get(name)
            if party is None or party.options != options:
                party = RelyingParty(options, self._cookie_keys, self._net, self._clock, random)
            self._logins[name] = party

    def create_login_filter(self, options: AuthOptions, cors: CorsOptions | None) -> Filter:
        from services.gateway.auth.login_filter import LoginFilter

        return LoginFilter(options, cors, self._logins[options.login], self.create_filter(options, cors), self._clock)

    def load_errors(self) -> list[str]:
        errors = [f"{document.name}: {document.fault}" for document in self._key_documents if document.fault]
        if self._logins and not self._has_cluster_key:
            errors.append("login sessions are valid only in this process; set membership.keys_file to share them")
        return errors

    async def run(self) -> None:
        """Keeps one refresh task running for each key document that the current routes use."""
        running: dict[Document, asyncio.Task[None]] = {}
        async with TaskScope("trust") as scope:
            while True:
                self._changed.clear()
                documents = self._key_documents
                unused = [document for document in running if document not in documents]
                for document in unused:
                    running.pop(document).cancel()
                for document in documents:
                    if document not in running:
                        running[document] = scope.spawn(document.run(), name=document.name)
                await self._changed.wait()

    @property
    def _key_documents(self) -> list[Document]:
        keys: list[Document] = [issuer.keys for issuer in self._issuers.values()]
        return [self._api_keys, *keys] if self._takes_api_keys else keys


async def _read_api_key_file(file: str) -> tuple[bytes, float]:
    if not file:
        raise ValueError("gateway.api_keys_file is not set")
    try:
        return (await read_text(file, BYTES_MAX)).encode(), FILE_POLL_INTERVAL_S
    except FileNotFoundError:
        return b"", FILE_POLL_INTERVAL_S  # The file is created with the first key.
