"""Assembles the user store's components for one process."""

from collections.abc import Callable
from typing import TypeVar

from cluster.clients.kv import KvClient
from cluster.discovery.kv_peers import KvPeerSource
from cluster.membership.config import membership_keys
from cluster.membership.driver import Membership
from cluster.service.config import ServiceConfig
from cluster.telemetry import Check
from cluster.users.access import AccessControl
from cluster.users.authenticator import Authenticator
from cluster.users.logins import PasswordLogins
from cluster.users.replica import UserReplica
from cluster.users.store import Edit, UserStore
from cluster.users.tokens import INTERNAL, cluster_token
from runtime import Disk, Net, Runtime

KV_TIMEOUT_S = 3.0

T = TypeVar("T")


class ProcessUsers:
    """The value of `Process.users` in a cluster with users."""

    def __init__(
        self,
        service: str,
        config: ServiceConfig,
        runtime: Runtime,
        *,
        net: Net,
        disk: Disk,
        membership: Callable[[], Membership | None],
    ) -> None:
        """Creates the components. `net` reaches internal ports, and `disk` fails when it is full."""
        clock = runtime.clock
        random = runtime.random
        section = config.users
        keys = membership_keys(config.membership)
        self._node = config.node
        self._membership = membership
        self.internal_token = cluster_token(keys[0], INTERNAL)
        self.access = AccessControl(service, keys, clock, is_required=section.required)
        self.logins = PasswordLogins(self.access, random)
        self.authenticator = Authenticator(self.access, self.logins)
        peers = KvPeerSource(section.kv_peers, net=net, random=random)
        self.store = UserStore(
            KvClient(peers, net=net, random=random, clock=clock, within_s=KV_TIMEOUT_S), clock, random
        )
        self.replica = UserReplica(
            self.store, self.access, clock, disk if config.data_dir else None, config.node, section.stale_s_max
        )

    def readiness_check(self) -> Check:
        """Returns the check that fails while the process has no usable copy of the users."""
        has_copy = self.access.directory is not None
        return Check("users loaded", has_copy, "" if has_copy else "waiting for the users to load from kv")

    async def change(self, edit: Edit[T], *, actor: str, also: str = "") -> tuple[T, list[str]]:
        """Commits a change for a protocol's administration call, which can edit only users and roles of this service.

        Returns the result of `edit`, and the service's processes that have not confirmed the change in time. Raises
        ChangeRejected and KvError. The processes of the service `also` must confirm the change too.
        """
        result, version = await self.store.commit(edit, actor=actor, scope=self.access.service)
        return result, await self.store.confirm(version, self._live_nodes(also))

    def _live_nodes(self, also: str) -> list[str]:
        membership = self._membership()
        members = membership.members() if membership is not None else []
        others = [
            each.name
            for each in members
            if each.status.name in ("ALIVE", "SUSPECT") and each.metadata.service in (self.access.service, also)
        ]
        return sorted({self._node, *others})
