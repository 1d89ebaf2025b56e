"""The local supervisor's state, stored in `state.json` in the cluster's directory.

Commands of two releases share the file during an upgrade, so unknown fields are preserved. The file is replaced
atomically. A process is recorded by its id and start time, which detects reused ids (see `plugin.local.liveness`).
"""

import json
import os
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Literal, cast

from plugin.errors import OperatorError
from plugin.local.accounts import Account
from plugin.local.liveness import is_alive, is_process_of_root, is_process_suspended
from plugin.local.locks import hold_command_lock, wait_for_release
from plugin.local.upgrade import upgrade_state
from runtime.platform import sync_file
from runtime.toml_writer import Value

FORMAT = 1
FORMAT_WITH_USERS = 2
"""The format of a cluster with users. Older releases must reject it: they would start nodes without authentication."""

BACKUP_SCRATCH = "orrery-backup-scratch"
"""The directory in `data` for a backup's temporary files. Leftovers in it are deleted, so its name is distinctive."""
SNAPSHOTS = "snapshots"
"""The directory of the cluster's snapshots, which `orrery reset` keeps."""


Desired = Literal["running", "stopped", "killed"]


@dataclass(slots=True)
class NodeState:
    """The desired state of a node, and the process last started for it."""

    service: str
    desired: Desired = "stopped"
    pid: int | None = None
    start: str = ""
    """The process's start time, which distinguishes it from other processes with the same PID."""
    started_wall_s: float = 0.0

    @property
    def is_active(self) -> bool:
        """Whether the process is running and not paused."""
        return self.pid is not None and is_alive(self.pid, self.start) and not is_process_suspended(self.pid)


@dataclass(slots=True)
class ClusterState:
    """The persisted state of a local cluster: its nodes, ports, settings and injected faults."""

    host: str
    port_base: int
    profile: str
    cluster_token: str
    """A random token generated at the first start, so that processes of two clusters never join by mistake."""
    nodes: dict[str, NodeState] = field(default_factory=dict)
    certificates: str = ""
    """The directory of the cluster's certificate authority, or empty if the cluster does not use TLS."""
    settings: dict[str, dict[str, Value]] = field(default_factory=dict)
    """The `--set` overrides, keyed by service and then by the setting's dotted path."""
    console_pid: int | None = None
    console_start: str = ""
    """The start time of the console's process, which distinguishes it from a later process with the same PID."""

    cuts: list[tuple[str, str]] = field(default_factory=list)
    """The blocked network links as (source, target) node names. Traffic is dropped in that direction only."""
    member_ids: dict[str, str] = field(default_factory=dict)
    """Hexadecimal ids of the members that were added to a running service, by node."""
    left: list[str] = field(default_factory=list)
    """Initial members that have been removed. The other members' configuration still lists them."""
    first_ports: dict[str, int] = field(default_factory=dict)
    """The first port of each node that keeps an earlier release's ports, as an offset from the port base."""
    users_keys_file: str = ""
    """The key file from which the operator's token is derived, or empty if the cluster has no users."""
    dev: bool = False
    """Whether the cluster is in development mode."""
    ports: dict[str, list[int]] | None = None
    """The standard ports that were moved or turned off, by name. None if the cluster serves no standard ports."""
    dependencies: list[str] = field(default_factory=list)
    """The services that run only because others need them. They serve only the standard ports that `ports` names."""
    ports_are_public: bool = False
    """Whether the standard ports listen on all interfaces, as in a container. The nodes' own ports never do."""
    public_console_port: int = 0
    """With `ports_are_public`, the port on which the console listens on all interfaces, or 0."""
    container_ports: dict[str, dict[str, list[int]]] = field(default_factory=dict)
    """The ports of the project's `[hosts]`, by loopback address and then by name. Only a temporary cluster has any."""
    is_temporary: bool = False
    """Whether the cluster belongs to `orrery run`, `orrery explore` or the fixtures, which delete it."""
    proxies_http: bool = False
    """Whether the cluster was started with `--http`. It is not in `settings`, because a backup restores those."""
    started_by: str = ""
    """The version that last started a node, and so has checked the versions of the others. It is empty before 0.7."""
    unknown: dict[str, object] = field(default_factory=dict)
    """The fields in the state file that this release does not recognize, written by a later release."""

    @property
    def services(self) -> list[str]:
        return list(dict.fromkeys(node.service for node in self.nodes.values()))

    def colocated_nodes(self, name: str) -> list[str]:
        """Returns the nodes that share this node's process, including itself. The log is named after the first."""
        return list(self.nodes) if self.profile == "small" else [name]


class ClusterDirectory:
    """The directory of one local cluster, and the paths in it."""

    def __init__(self, root: str) -> None:
        self.root = Path(root).absolute()
        self.state_file = self.root / "state.json"
        self.lock_file = self.root / "lock"
        self.secrets = self.root / "secrets"
        """The directory of secrets, which are generated at the first start and readable only by the operator."""
        self.init_marker = self.root / "config" / "orrery-init-pending"
        """A file that exists until the project's `[create]` has been applied to a new cluster."""
        self.certificates = self.secrets / "certificates"
        self.membership_keys = self.secrets / "membership.keys"
        self.console_key = self.secrets / "console"
        self.console_edit_key = self.secrets / "console-edit"
        """A key that has the permissions of `console_key`, and can also change data in a cluster without users."""
        self.console_sessions = self.secrets / "console-sessions"
        self.console_login = self.secrets / "console-login.toml"
        """The console's single sign-on configuration, which the operator writes."""
        self.console_targets_path = self.root / "config" / "console.json"
        """The file that lists the nodes' admin addresses, from which the console collects metrics while idle."""
        self.shared_sockets_dir = self.root / "config" / "shared-ports"
        """The directory in which nodes offer each other the sockets of shared ports."""
        self.owner_file = self.root / "config" / "orrery-directory"
        """The file that lists processes with the inode and path of the directory in which they were started."""
        self.processes_dir = self.root / "config" / "orrery-processes"
        """The directory that records which processes a fault rule may kill. Only a command's cluster has it."""
        self.requests_file = self.root / "config" / "orrery-requests"
        """The file to which the nodes append their requests. Only a cluster of `orrery run --requests` has it."""
        self.sites_dir = self.root / "config" / "orrery-sites"
        """The directory with a link to each directory that `orrery gateway apps add --static` has published."""
        self.snapshots = self.root / SNAPSHOTS
        self.snapshots_lock_file = self.root / "config" / "orrery-snapshots-lock"
        own_entries = ("state.json", "lock", "temporary", "secrets", "config", "data", "logs", "chaos", SNAPSHOTS)
        self.private_paths = [self.root / name for name in own_entries]
        """The paths that the gateway must never serve. With `--data-dir .`, the root also has the user's files."""
        self.console_history = self.root / "logs" / "console.history"

    def config_path(self, node: str) -> Path:
        return self.root / "config" / f"{node}.toml"

    def log_path(self, node: str) -> Path:
        return self.root / "logs" / f"{node}.log"

    def data_path(self, node: str) -> Path:
        return self.root / "data" / node

    def partition_rules_path(self, node: str) -> Path:
        return self.root / "config" / f"{node}.cut-links.json"

    def space_limit_path(self, node: str) -> Path:
        """Returns the path of the file with a node's free-space limit. It exists only during a full-disk fault."""
        return self.root / "config" / f"{node}.room"

    def create(self) -> None:
        """Creates the directories. Raises OperatorError if they are not writable."""
        try:
            for name in ("config", "logs", "data"):
                (self.root / name).mkdir(mode=0o700, parents=True, exist_ok=True)
            with tempfile.TemporaryFile(dir=self.root):
                pass
        except OSError as error:
            raise OperatorError(
                f"the data directory {self.root} cannot be written: {error.strerror}. "
                "Choose another one with --data-dir or ORRERY_DATA_DIR."
            ) from error

    def load(self) -> ClusterState | None:
        """Returns the state, or None if the directory has no cluster. Raises OperatorError if the file is invalid."""
        try:
            document = json.loads(self.state_file.read_text(encoding="utf-8"))
            if document.pop("format") not in (FORMAT, FORMAT_WITH_USERS):
                raise ValueError("it was written by another version of Orrery")
            upgrade_state(document)
            nodes = {name: NodeState(**node) for name, node in document.pop("nodes").items()}
            cuts = [(source, target) for source, target in document.pop("cuts", [])]
            known = {state_field.name for state_field in fields(ClusterState)}
            unknown = {name: document.pop(name) for name in document.keys() - known}
            state = ClusterState(**document, nodes=nodes, cuts=cuts, unknown=unknown)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except PermissionError as error:
            raise OperatorError(f"{self.state_file} cannot be read: {error.strerror}") from error
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise OperatorError(
                f"{self.state_file} cannot be parsed: {error}\n"
                "Stop the processes that run from it by hand, then remove the file; the nodes' data is not in it."
            ) from error
        # Without its start time, a process of the original directory does not count as running.
        foreign = self._foreign_processes()
        if [state.console_pid, state.console_start] in foreign:
            state.console_start = ""
        for node in state.nodes.values():
            if [node.pid, node.start] in foreign:
                node.start = ""
        return state

    def _foreign_processes(self) -> list[object]:
        """Returns the processes that were started in the directory of which this one is a copy.

        A renamed directory keeps its inode. A process that the file does not list is this directory's: an earlier
        release started it, or the file could not be written.
        """
        try:
            owner = json.loads(self.owner_file.read_bytes())
            is_copy = owner["inode"] != self.root.stat().st_ino and owner["path"] != str(self.root.resolve())
            return list(owner["processes"]) if is_copy else []
        except (OSError, ValueError, KeyError, TypeError):
            return []

    def claim_processes(self, state: ClusterState) -> None:
        """Records that the processes of `state`, which must have been saved, belong to this directory."""
        processes = [(state.console_pid, state.console_start)]
        processes += [(node.pid, node.start) for node in state.nodes.values()]
        with suppress(OSError):  # A cluster must start on a full disk.
            owner = {"inode": self.root.stat().st_ino, "path": str(self.root.resolve()), "processes": processes}
            write_atomically(self.owner_file, json.dumps(owner))

    def require_state(self) -> ClusterState:
        """Returns the state. Raises OperatorError if there is no cluster."""
        state = self.load()
        if state is None:
            raise OperatorError(
                f"there is no cluster in {self.root}; `orrery up` creates one, and --data-dir selects another directory"
            )
        return state

    def save(self, state: ClusterState) -> None:
        version = FORMAT_WITH_USERS if state.users_keys_file else FORMAT
        document = {"format": version, **cast("dict[str, object]", asdict(state))}
        del document["unknown"]
        document["first_ports"] = {name: port for name, port in state.first_ports.items() if name in state.nodes}
        document |= state.unknown
        write_atomically(self.state_file, json.dumps(document, indent=2) + "\n")

    def other_owner(self) -> Account | None:
        """Returns the cluster's owner if this process is root and must act as that user, or else None."""
        if os.geteuid() != 0:
            return None
        try:
            owner = Account.of_file(self.state_file)
        except OSError:
            return None
        if owner.uid == 0 or _owner_of_new_files(self.root) == owner.uid:
            return None
        # Root may have started the cluster before a `chown -R`. The user can edit the IDs, so they prove nothing alone.
        pids = [node.pid for node in self.require_state().nodes.values() if is_alive(node.pid, node.start)]
        runs_as_root = any(is_process_of_root(pid, self.root.resolve()) for pid in pids)
        return None if runs_as_root else owner

    def become_owner(self, *, imports_modules: bool = True) -> None:
        """Switches root to the user who owns the cluster, for the rest of this process. Raises OperatorError."""
        if owner := self.other_owner():
            if imports_modules:
                owner.require_readable_installation()
            owner.become()

    def owner_permissions(self) -> AbstractContextManager[None]:
        """Returns a context in which root accesses files as the user who owns the cluster."""
        owner = self.other_owner()
        return nullcontext() if owner is None else owner.permissions()

    def _reject_invisible_processes(self) -> None:
        """Raises OperatorError if the nodes run, but not in this process's PID namespace."""
        nodes: dict[str, NodeState] = {}
        with suppress(OperatorError):  # The reset of a test cluster replaces an invalid state file.
            nodes = self.require_state().nodes
        if any(is_alive(node.pid, node.start) for node in nodes.values()):
            return
        locks = [self.data_path(name) / "lock" for name, node in nodes.items() if node.desired == "running"]
        if not wait_for_release(locks):
            raise OperatorError(
                f"the cluster in {self.root} is running, probably in another container; run this command there"
            )

    @contextmanager
    def locked_state(self) -> Iterator[ClusterState]:
        """Yields the state while holding the lock. Raises OperatorError if there is no cluster."""
        self.require_state()
        with self.locked():
            yield self.require_state()

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Holds the lock that serializes changes to this cluster. Root becomes the cluster's owner first.

        Raises OperatorError on timeout, and if the cluster runs in another container.
        """
        self.become_owner()
        with hold_command_lock(self.lock_file):
            self._reject_invisible_processes()
            yield


def _owner_of_new_files(directory: Path) -> int | None:
    """Returns the user who would own a new file. NFS, SMB and a virtual machine's shared folders can map root."""
    with suppress(OSError), tempfile.TemporaryFile(dir=directory) as file:
        return os.fstat(file.fileno()).st_uid
    return None


def write_atomically(path: Path, content: str | bytes) -> None:
    """Atomically replaces a file that only its owner can read. Readers see either the old or the new content, even
    after a crash.
    """
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content.encode() if isinstance(content, str) else content)
            file.flush()
            sync_file(file.fileno())
            if os.geteuid() == 0:  # Root can stop a cluster whose files belong to another user.
                with suppress(OSError):
                    old_status = path.stat()
                    os.fchown(file.fileno(), old_status.st_uid, old_status.st_gid)
        Path(temporary).replace(path)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise
