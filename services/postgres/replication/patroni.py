"""A member of a replicated cluster. Patroni runs the server and decides its role; the node prepares and observes it.

Patroni has no `bootstrap` section, so it never runs initdb. The first primary starts from a data directory like any
other member: Patroni starts it as a replica, and requires a synchronous replica before it promotes it.

A member whose promotion was interrupted deletes its data once another member is the primary. Until it has cloned that
primary, or the third member has caught up, the primary can have the only copy of a commit.
"""

import asyncio
import logging
import os
import shlex
import signal
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from cluster.clients.kv.client import KvClient
from cluster.clients.kv.errors import KvError
from cluster.discovery.kv_peers import KvPeerSource
from cluster.external.directory import DATA, HOME
from cluster.external.server import ServerError
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from cluster.service import Process
from net.http.fetch import FetchFailed
from runtime.real.shared_python import cache_bytecode, python_command, python_directories
from runtime.tasks import TaskScope
from services.postgres.config import PostgresConfig
from services.postgres.replication import resumption, settings
from services.postgres.replication.leader_guard import LeaderGuard
from services.postgres.replication.links import REQUEST_S_MAX, Links
from services.postgres.replication.position import begin_run, ends_before, position_key, record_positions
from services.postgres.replication.roles import (
    UNKNOWN_LEADER,
    WAL_MISSING,
    MemberStatus,
    can_discard_data,
    current_members,
    derive_roles,
    election_keys,
    replication_lag,
    unready_reason,
)
from services.postgres.replication.slots import drop_lost_slots
from services.postgres.routing import Routing
from services.postgres.server.instance import CONNECTION_ERRORS, Instance
from services.postgres.server.parameters import format_parameters, server_parameters
from services.postgres.server.system_settings import MEMBER_PARAMETERS, reset_member_parameters, start_with_fallback
from services.postgres.server.unlogged import import_pending_rows
from services.postgres.spec import PATRONI_PREFIX

POLL_S = 1.0
UNREADY_POLL_S = 0.2
KV_S_MAX = 2.5
"""The timeout of a call to kv. Patroni waits for a third of its `retry_timeout`."""
PEERS_S_MAX = 10.0
"""Seconds for which a member with data waits for a member that is down, to learn whether it has the only copy."""
STOP_S_MAX = 7.0
RUN_S_MIN = 5.0
"""Patroni is restarted if it fails after this many seconds. An earlier failure stops the node."""
CLUSTER_KEYS = ("initialize", "leader", "sync", "failsafe", "failover", "status", "history")
PREPARE_FILES = """set -e; data=$0
if [ -e "$data/global/pg_control" ]; then
    rm -f "$data/postmaster.pid" "$data/recovery.signal"
    echo "postgres \\"-D\\" \\"$data\\" \\"$1\\"" > "$data/postmaster.opts"
    auto=$data/postgresql.auto.conf
    if grep -Eqs "^($2) =" "$auto"; then sed -E "/^($2) =/d" "$auto" > "$auto.new"; mv "$auto.new" "$auto"; fi
elif [ -e "$data/backup_label" ] || { [ -d "$data/pg_wal" ] && [ ! -e "$data/PG_VERSION" ]; }; then
    rm -rf "$data"
fi"""
"""Replaces the previous run's options, which Patroni reuses for crash recovery, and removes MEMBER_PARAMETERS from
those of ALTER SYSTEM. Alternatively, it removes an interrupted clone."""
REPLAY_OPTIONS = (
    *("--restore_command=false", "--recovery_target_name=none", "--hot_standby=off", "--listen_addresses="),
    *("--logging_collector=off", "--log_destination=stderr", "--log_min_messages=warning", "--lc_messages=C"),
)
"""With recovery.signal, these make a server exit at the end of its WAL, because that lacks the target."""

_log = logging.getLogger(__name__)


class PatroniServer:
    """Runs Patroni as the keeper's command."""

    def __init__(self, process: Process, config: PostgresConfig, instance: Instance, routing: Routing) -> None:
        self.instance = instance
        self._config = config
        self._node = config.node
        self._routing = routing
        instance.login = settings.ROLE, settings.derive_password(config.postgres, settings.ROLE)
        instance.database = settings.DATABASE
        net = process.inner_net
        runtime = process.runtime
        peers = KvPeerSource(config.postgres.kv_peers, net=net, random=runtime.random)
        self._kv = KvClient(peers, net=net, random=runtime.random, clock=runtime.clock, within_s=KV_S_MAX)
        self.links = Links(process, config, instance, self._kv)
        self._leader_guard = LeaderGuard(self._node, self.links, self._kv, runtime.clock)
        self.links.gateway.admit = self._leader_guard.admit
        self._others = [name for name in self.links.peers if name != self._node]
        process.internal_ports.append(self.links.port)
        self._parameters = settings.PARAMETERS | server_parameters(config.postgres)
        self._waiting_for = ""
        """The subject of the wait that delays the start of Patroni, or empty once it has started."""
        self._has_applied_settings = False
        self._needs_clone = False
        """Whether the data must be deleted before the next start of Patroni."""

    @property
    def unready_reason(self) -> str:
        if self._waiting_for:
            return f"waiting for {self._waiting_for}"
        if reason := unready_reason(self._node, self.links.statuses, self.instance.fatal_line):
            return reason
        is_primary = self._routing.roles.primary == self._node
        return "applying the settings" if is_primary and not self._has_applied_settings else ""

    async def start(self) -> None:
        instance = self.instance
        tls = self._config.tls
        await asyncio.gather(instance.open(python_directories()), cache_bytecode(*settings.PATRONI_MODULES))
        if any(instance.node_dir.glob(f"{DATA}/pg_tblspc/*")):
            raise ServerError(
                "the data has tablespaces, which several members would share; start it with one member, move their "
                "tables to pg_default, and drop them"
            )
        files = {"cacert": tls.ca_file, "cert": tls.certificate_file, "key": tls.key_file} if tls.ca_file else {}
        absolute_files = {name: os.path.abspath(file) for name, file in files.items()}
        document = self._client_configuration("patronictl", absolute_files)
        path = instance.node_dir / "patronictl.yml"
        path.touch(0o600)
        path.write_bytes(msgspec.json.encode(document))
        self._tls = {
            name: await self._write(name, Path(file).read_text(encoding="utf-8")) for name, file in files.items()
        }

    async def run(self) -> None:
        clock = asyncio.get_running_loop().time
        try:
            async with TaskScope("patroni") as scope:
                scope.spawn(self._kv.run(), name="kv")
                scope.spawn(self.links.observe_replay(), name="replay")
                scope.spawn(self._apply_settings(), name="settings")
                scope.spawn(self._guard_parameters(), name="parameters")
                scope.spawn(self._leader_guard.run(), name="leader guard")
                scope.spawn(drop_lost_slots(self._node, self.instance, self._routing, self._kv), name="slots")
                scope.spawn(self._guard_keys(), name="keys")
                scope.spawn(self._guard_directory(), name="directory")
                scope.spawn(record_positions(self._node, self.instance, self.links, self._kv), name="positions")
                for member in self.links.peers:
                    scope.spawn(self._observe(member), name=member)
                while await self._start_patroni():
                    started_s = clock()
                    code = await self.instance.keeper.wait()
                    if self.links.is_stopping:
                        break
                    if clock() - started_s < RUN_S_MIN and code >= 0:
                        raise await self.instance.failure("Patroni")
                    _log.error("Patroni exited, restarting it and the server", extra={"exit_code": code})
        finally:
            await self._kv.close()

    async def stop(self) -> None:
        self.links.is_stopping = True
        if not self.links.local_address:
            return
        keeper = self.instance.keeper
        if self.instance.unsaved_pid:
            # Patroni would abort a shutdown of its own after `primary_stop_timeout`, and restart a server that it has
            # not stopped. It is therefore paused until the server has saved its data.
            keeper.send_signal(signal.SIGSTOP)
            await self.instance.save(signal.SIGINT)
        keeper.send_signal(signal.SIGINT)  # Unlike SIGTERM, SIGINT also interrupts a wait for kv.
        await keeper.stop(signal.SIGCONT, STOP_S_MAX)

    async def _start_patroni(self) -> bool:
        """Prepares the files and the keys, and starts Patroni. Returns False if the node is stopping."""
        instance = self.instance
        links = self.links
        links.local_address = ""
        if self._needs_clone:
            await self._discard_data()
        await self._write("pg_ident.conf", "")
        text = format_parameters(self._parameters, instance.data)
        await self._write(settings.INCLUDED_FILE, text + settings.SYNCHRONOUS_DEFAULT)
        config_file = await self._write("postgresql.conf", text)
        config_option = f"--config-file={config_file}"
        await instance.run("sh", "-c", PREPARE_FILES, instance.data, config_option, MEMBER_PARAMETERS)
        is_copy = await self._begin_run()
        links.is_older_copy = is_copy or (links.is_promoting and instance.has_data)
        is_current_primary = resumption.is_stopped_primary(instance) and not links.is_older_copy
        links.may_resume = is_current_primary and resumption.has_unlogged_relations(instance)
        is_origin = await self._is_origin()
        if is_origin and not instance.has_data:
            await instance.initialize()
        if instance.has_data:
            await self._prepare_data(config_option, is_origin=is_origin)
        await self._wait_for_clone_source()
        if not is_origin:
            # If the keys name this member as the former primary, Patroni would promote a backup without a comparison.
            while instance.is_backup and not self._routing.roles.primary and self._has_started_peer():
                await self._wait_for("a primary to follow")
            await self._hold_older_copy()
        if not instance.has_data:
            links.end_promotion()
        links.is_retrying_promotion = links.is_promoting
        await self._prepare_keys(config_option, is_origin=is_origin)
        launcher = await self._write_launcher()
        if links.may_resume:
            await self._resume_primary(launcher)
        elif resumption.has_unlogged_relations(instance):
            await self._wait_for_resumption()
        links.may_resume = False
        await self._spawn_patroni()
        return not links.is_stopping

    async def _begin_run(self) -> bool:
        """Records a new run in the node's directory. Returns whether the directory is an older copy."""
        record = await self._read_key(position_key(self._node))
        return begin_run(self.instance, record.value)

    async def _prepare_data(self, config_option: str, *, is_origin: bool) -> None:
        """Validates the parameters, creates Patroni's role on the origin, and prevents the creation of tablespaces."""
        instance = self.instance
        major = instance.installation.major
        # Patroni would ignore invalid parameters. Computing the size also loads shared_preload_libraries.
        parameter = "shared_memory_size" if major >= 15 else "port"
        await start_with_fallback(instance, ("-C", parameter, config_option), instance.run)
        if is_origin and not self._is_replica:
            _, password = instance.login
            await instance.run_single_user(settings.setup_script(password, major), config_option)
        # The members would share a tablespace's directory, and Patroni deletes it with any member's data.
        await instance.run("chmod", "a-w", f"{instance.data}/pg_tblspc")  # A clone inherits the mode.

    async def _wait_for_clone_source(self) -> None:
        """Waits for a primary if this member has no data, and selects the programs of the primary's major version."""
        instance = self.instance
        while not instance.has_data and not self._routing.roles.primary:  # A clone fails if its source is promoted.
            await self._wait_for("a primary to clone")
        source = self.links.statuses.get(self._routing.roles.primary)
        if not instance.has_data and source:
            instance.select_installation(major=source.server_version // 10000)

    async def _prepare_keys(self, config_option: str, *, is_origin: bool) -> None:
        """Updates the keys in kv, and turns a former primary into a replica if they describe an open election."""
        instance = self.instance
        # Patroni does not start if its own member key names an address that responds.
        cluster_keys = CLUSTER_KEYS if is_origin else ()
        await self._update_keys(f"members/{self._node}", *cluster_keys)
        if instance.system_id and not is_origin:
            await self._recreate_keys()
            sync = await self._read_key("sync")
            is_open_election = UNKNOWN_LEADER.encode() in sync.value
            if is_open_election and not self._is_replica and not instance.is_backup:
                await self._replay_as_replica(config_option)

    async def _write_launcher(self) -> str:
        """Writes the script through which Patroni runs the server, and returns its path."""
        instance = self.instance
        program = shlex.quote(instance.installation.program("postgres"))
        path = await instance.write_file(resumption.LAUNCHER_FILE, resumption.LAUNCHER_SCRIPT.format(program=program))
        await instance.run("sh", "-c", 'chmod u+x "$0" && rm -f "$0.resume"', path)
        return path

    async def _resume_primary(self, launcher: str) -> None:
        """Makes the server start as the primary, unless another member has been the primary since it stopped."""
        while True:
            leader = await self._read_key("leader")
            sync = await self._read_key("sync")
            is_other_leader = leader.value not in (b"", self._node.encode())
            if is_other_leader or resumption.latest_primary(sync) != self._node:
                return
            with suppress(KvError):
                if await resumption.take_leader_key(self._kv, self._node, leader, sync, settings.LEASE_S):
                    break
            await self._wait_for("kv")
        await self.instance.run("cp", f"{self.instance.data}/global/pg_control", f"{launcher}.resume")

    async def _wait_for_resumption(self) -> None:
        """Delays an election while the latest primary is starting, and may resume its role."""
        waited_s = 0.0
        while True:
            leader = await self._read_key("leader")
            primary = resumption.latest_primary(await self._read_key("sync"))
            if leader.value or primary not in self._others:
                return
            status = self.links.statuses.get(primary)
            if status is None:
                is_starting = waited_s < PEERS_S_MAX
            else:
                is_starting = status.is_older_copy is None or status.may_resume
            if not is_starting:
                return
            await self._wait_for(f"{primary}, which has the rows of the unlogged tables")
            waited_s += UNREADY_POLL_S

    async def _spawn_patroni(self) -> None:
        """Writes Patroni's configuration file, and starts Patroni unless the node is stopping."""
        instance = self.instance
        links = self.links
        with socket.create_server(("127.0.0.1", 0)) as probe:
            _, free_port = probe.getsockname()
        address = f"127.0.0.1:{free_port}"
        document = self._client_configuration(self._node, self._tls)
        document |= {
            "name": self._node,
            "restapi": {"listen": address, "connect_address": links.addresses[self._node], **document["ctl"]},
            "postgresql": settings.postgresql_section(instance, links.peers[self._node], self._parameters, self._tls),
            "watchdog": {"mode": "off"},
            "log": settings.LOG_SETTINGS,
        }
        path = await self._write("patroni.yml", msgspec.json.encode(document).decode())
        if links.is_stopping:
            return
        python, variables = python_command(instance.keeper)
        variables = instance.environment | variables | {"PGAPPNAME": self._node}
        # Patroni's driver parses no other style. The server inherits the variable, but its files take precedence.
        variables["PGDATESTYLE"] = "ISO"
        command = [*python, "-m", "patroni", path]
        pid_file = f"{instance.data}/postmaster.pid"
        instance.keeper.spawn(command, variables, abort_signal=signal.SIGKILL, pid_file=pid_file)
        links.local_address = address
        self._waiting_for = ""

    @property
    def _is_replica(self) -> bool:
        return (self.instance.node_dir / DATA / "standby.signal").exists()

    def _has_started_peer(self) -> bool:
        """Returns whether another member has, or may have, data with which a server has run."""
        return any(name not in self.links.statuses or self.links.statuses[name].wal_timeline for name in self._others)

    async def _is_origin(self) -> bool:
        """Returns whether the others must clone this member: it has the only data, or is first and none has any."""
        has_data = self.instance.has_data
        waited_s = 0.0
        # The keys in kv may be those of the cluster that a restored backup replaces, and would prevent its promotion.
        is_restored = self.instance.is_backup
        is_first_member = self._node == next(iter(self.links.peers))
        while has_data or is_first_member:
            statuses = self.links.statuses
            if any(statuses[name].has_data for name in self._others if name in statuses):
                break
            missing = [name for name in self._others if name not in statuses]
            if not missing:
                return True
            if has_data and not is_restored and waited_s > PEERS_S_MAX:
                initialize = await self._read_key("initialize")
                if initialize.value:
                    break
            await self._wait_for(" and ".join(missing))
            waited_s += UNREADY_POLL_S
        return False

    async def _hold_older_copy(self) -> None:
        """Keeps an older copy out of the election, unless no member has newer data.

        Patroni would trust it to have every commit that this member has confirmed. The position that its server would
        report proves nothing either, because crash recovery appends WAL. Data on a timeline that kv never recorded is
        treated alike.
        """
        links = self.links
        reason = "this member's promotion was interrupted" if links.is_promoting else "this member is an older copy"
        while links.is_older_copy:
            primary = self._routing.roles.primary  # A status can be several seconds old, unlike the key.
            if primary in self._others:
                leader = await self._read_key("leader")
                if leader.value == primary.encode():
                    _log.error("%s; deleting its data to clone the primary", reason)
                    await self._discard_data()  # pg_rewind sees only a divergence at which a timeline begins.
                    links.is_older_copy = await self._begin_run()
                    return
            others = {name: links.statuses.get(name, MemberStatus()) for name in self._others}
            are_all_checked = all(status.is_older_copy is not None for status in others.values())
            if not primary and are_all_checked:
                may_compete = await self._open_election(others)
                if may_compete:
                    return
            await self._wait_for(f"a primary or all members, because {reason}")

    async def _open_election(self, others: dict[str, MemberStatus]) -> bool:
        """Stores the keys of an election among all members. Returns whether this older copy may take part in it."""
        instance = self.instance
        current = current_members(instance.system_id, others)
        is_newest = await self._has_newest_data(current)
        counts_as_current = bool(current) and is_newest
        own_status = replace(self.links.own_status(), is_older_copy=not counts_as_current)
        statuses = others | {self._node: own_status}
        keys = dict.fromkeys(CLUSTER_KEYS, b"") | election_keys(instance.system_id, statuses)
        sync = await self._read_key("sync")
        is_stored = sync.value == keys["sync"]
        if not is_stored:
            is_stored = await self._write_keys("leader", 0, keys)  # Revision 0 requires that there is no leader key.
        if not is_stored or not is_newest:
            return False
        self.links.is_older_copy = own_status.is_older_copy
        return True

    async def _has_newest_data(self, current: dict[str, MemberStatus]) -> bool:
        """Returns whether an older copy may have commits that the current members lack. Two of them lack none."""
        records = [await self._read_key(position_key(name)) for name in current]
        return len(current) < 2 and not any(ends_before(self.instance, record.value) for record in records)

    async def _replay_as_replica(self, option: str) -> None:
        """Turns a former primary into a replica. Patroni's crash recovery would append WAL, which wins elections."""
        instance = self.instance
        signal_file = f"{instance.data}/recovery.signal"
        await instance.run("touch", signal_file)
        command = instance.installation.program("postgres"), option, "-D", instance.data, "-k", instance.socket_dir
        try:
            await instance.run(*command, *REPLAY_OPTIONS)
        except ServerError:
            if "recovery ended before" not in instance.fatal_line:
                raise
        await instance.run("mv", signal_file, f"{instance.data}/standby.signal")

    async def _discard_data(self) -> None:
        """Deletes the data atomically. Patroni's own reinitialization would leave a part if it were interrupted."""
        await self.instance.run("sh", "-c", 'mv "$0" "$0.new" && rm -rf "$0.new"', self.instance.data)
        self._needs_clone = False

    async def _recreate_keys(self) -> None:
        """Recreates the keys if they are lost, or describe data that no member has, as after undoing an upgrade."""
        system_id = self.instance.system_id
        while True:
            stored = await self._read_key("initialize")
            if stored.value == system_id.encode():
                return
            statuses = self.links.statuses | {self._node: self.links.own_status()}
            if stored.value and any(status.system_id == stored.value.decode() for status in statuses.values()):
                raise ServerError(
                    f"the data in {self.instance.node_dir} belongs to another cluster than that of the other members; "
                    "move it elsewhere to clone them, or replace their data too"
                )
            if missing := [name for name in self._others if name not in statuses]:
                await self._wait_for(" and ".join(missing))
                continue
            values = dict.fromkeys(CLUSTER_KEYS, b"") | election_keys(system_id, statuses)
            await self._write_keys("initialize", stored.mod_revision, values)

    async def _read_key(self, name: str) -> KeyValue:
        """Returns a key, whose value is empty if it is missing."""
        key = PATRONI_PREFIX + name.encode()
        while True:
            try:
                response = await self._kv.range(pb.RangeRequest(key=key))
                return next(iter(response.kvs), KeyValue(key=key))
            except KvError:
                await self._wait_for("kv")

    async def _update_keys(self, *obsolete: str) -> None:
        """Writes the shared configuration and the node's marker, and deletes keys."""
        while True:
            stored = await self._read_key("config")
            stored_config = msgspec.json.decode(stored.value or b"{}")
            value = settings.shared_configuration(stored_config, self._parameters)
            values = dict.fromkeys(obsolete, b"") | {"config": msgspec.json.encode(value), self.links.marker: b"1"}
            if await self._write_keys("config", stored.mod_revision, values):
                return

    async def _write_keys(self, guard: str, revision: int, values: dict[str, bytes]) -> bool:
        """Writes keys if `guard` still has this revision, and returns whether it did. An empty value deletes a key."""
        request = pb.TxnRequest()
        request.compare.add(key=PATRONI_PREFIX + guard.encode(), target=pb.Compare.MOD, mod_revision=revision)
        for name, value in values.items():
            key = PATRONI_PREFIX + name.encode()
            if value:
                request.success.add(request_put=pb.PutRequest(key=key, value=value))
            else:
                request.success.add(request_delete_range=pb.DeleteRangeRequest(key=key))
        with suppress(KvError):
            if (await self._kv.txn(request)).response.succeeded:
                return True
        await self._wait_for("kv")
        return False

    async def _wait_for(self, subject: str) -> None:
        self._waiting_for = subject
        await asyncio.sleep(UNREADY_POLL_S)

    async def _observe(self, member: str) -> None:
        while True:
            await self.links.poll(member)
            if member == self._node and member in self.links.statuses:
                await self._handle_fatal_line(self.links.statuses[member])
            self._routing.update(derive_roles(self.links.statuses))
            if member == self._node and self.links.has_failed_promotion and not self.links.is_stopping:
                self.links.has_failed_promotion = False
                _log.error("the promotion was interrupted, and Patroni does not hold the leader key")
                await self.instance.keeper.stop(signal.SIGKILL, STOP_S_MAX)
            self._routing.lag_bytes = replication_lag(self.links.statuses)
            await asyncio.sleep(UNREADY_POLL_S if self.unready_reason else POLL_S)

    async def _handle_fatal_line(self, status: MemberStatus) -> None:
        """Clones the primary again if it lacks WAL that this replica needs, which Patroni never does."""
        is_stalled_replica = status.role == "replica" and not status.replication_state
        lacks_wal = is_stalled_replica and WAL_MISSING.match(self.instance.fatal_line)
        if not lacks_wal:
            if status.state == "running":
                self.instance.fatal_line = ""  # The server has started, so the error only ended a session.
        elif self.links.local_address and can_discard_data(self._node, self.links.statuses):
            _log.error("the primary lacks WAL that this replica needs; deleting its data to clone the primary")
            self._needs_clone = True
            await self.instance.keeper.stop(signal.SIGKILL, STOP_S_MAX)

    async def _apply_settings(self) -> None:
        """Applies the settings that only a primary can apply, when this node first becomes one."""
        while True:
            status = self.links.statuses.get(self._node, MemberStatus())
            if status.state == "running":
                break
            await asyncio.sleep(UNREADY_POLL_S)
        # A replica cannot start with a lower limit, such as max_connections, than its primary had.
        needs_restart = status.pending_restart
        while not self._has_applied_settings:
            await asyncio.sleep(UNREADY_POLL_S if self.unready_reason else POLL_S)
            if self._routing.roles.primary == self._node and not unready_reason(self._node, self.links.statuses):
                try:
                    if needs_restart:
                        response = await self.links.request(self._node, "POST", "/restart", b"{}", REQUEST_S_MAX)
                        needs_restart = response.status != 200  # Patroni rejects it until the promotion has ended.
                        continue
                    await self.instance.update_superuser()
                    await self.instance.create_database()
                    await import_pending_rows(self.instance)
                    self._has_applied_settings = True
                except (FetchFailed, *CONNECTION_ERRORS) as error:
                    _log.warning("cannot apply the settings; retrying", extra={"reason": str(error)})

    async def _guard_parameters(self) -> None:
        while True:
            with suppress(*CONNECTION_ERRORS):
                await reset_member_parameters(self.instance)
            await asyncio.sleep(UNREADY_POLL_S)

    async def _guard_directory(self) -> None:
        """Stops the node if HOME is deleted: the keeper's descriptor could not reach a new one."""
        home = self.instance.node_dir / HOME
        while home.exists():  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        raise ServerError(f"{home} was deleted; start the node again to clone the primary")

    async def _guard_keys(self) -> None:
        while await self.links.gateway.key_is_missing.wait():
            if self.links.local_address:
                _log.error("kv has lost Patroni's keys")
                await self.instance.keeper.stop(signal.SIGKILL, STOP_S_MAX)
            self.links.gateway.key_is_missing.clear()

    def _client_configuration(self, user: str, tls: dict[str, str]) -> dict[str, Any]:
        return settings.client_configuration(user, self.links.password, self.links.addresses[self._node], tls)

    async def _write(self, name: str, text: str) -> str:
        """Writes a private file in the keeper's temporary directory, and returns its path."""
        return await self.instance.write_file(name, text, self.instance.socket_dir)
