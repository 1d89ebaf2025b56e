"""`orrery serve`: runs one process of a service in the foreground. Containers and `orrery up` both use it."""

import asyncio
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from cluster.deployment.catalog import SERVICES, config_class, find_spec, require_installed, service_class
from cluster.deployment.variables import variable_names
from cluster.external.directory import has_stop_progressed
from cluster.service import Service, ServiceConfig
from cluster.service.colocation import StartupCoordinator
from cluster.service.runner import ServiceRunner, open_runtime
from orrery.node.log_file import LogFile
from plugin.value_files import resolve_value_files
from runtime.config import PREFIX, iter_values, load
from runtime.logs import LOG_IDENTITY, configure_logs
from runtime.loopback import is_loopback
from runtime.platform import restrict_to_owner
from runtime.process import StopSignal, run_process
from runtime.real.text_file import decode_text

STOP_S_MAX = 10.0
"""The shutdown timeout of a service in seconds. It is shorter than `supervisor.STOP_S_MAX`."""
DIRECTORY_POLL_S = 1.0
EXIT_USAGE = 2
CACHED_CONFIGS_MAX = 64
RESERVED = {
    "ORRERY_COMMAND",
    "ORRERY_CONFIG",
    "ORRERY_DATA_DIR",
    "ORRERY_HTTP_PROXY",
    "ORRERY_PEERS",
    "ORRERY_PORT_RANGE",
    *variable_names(SERVICES),
}
"""Environment variables that are not settings: `orrery env` exports them, or the command itself reads them."""

LoadedService = tuple[type[Service[ServiceConfig]], ServiceConfig]


class _InvalidStartupConfig(ValueError):
    """The process cannot start with this configuration. The message gives the cause."""


def serve(
    service: str, config: str | None, node: str | None, data_dir: str | None, log_file: str | None, insecure: bool
) -> int:
    """Runs one service until the process is stopped, and returns the exit code."""
    options = {"ORRERY_NODE": node, "ORRERY_DATA_DIR": data_dir}
    environment = dict(os.environ) | {key: value for key, value in options.items() if value is not None}
    file = config or environment.get("ORRERY_CONFIG")
    return serve_all([(service, file)], environment, log_file, insecure=insecure)


def serve_all(
    wanted: Sequence[tuple[str, str | None]],
    environment: Mapping[str, str],
    log_file: str | None,
    *,
    insecure: bool,
    cluster_dir: Path | None = None,
) -> int:
    """Runs several services in this process until it is stopped, and returns the exit code.

    If one service fails, all of them stop. If `cluster_dir` is deleted or moved, the process exits at once.
    """
    try:
        rotated_log = LogFile(log_file) if log_file is not None else None
        loaded = [load_service(service, file, environment, insecure=insecure) for service, file in wanted]
        for _, config in loaded:
            _make_private(config.data_dir)
        first_service, _ = wanted[0]
        _, first_config = loaded[0]
        configure_logs(first_service, first_config.node, level=first_config.log.level.upper())
    except (OSError, ValueError) as error:
        print(f"orrery serve: {error}", file=sys.stderr)
        return EXIT_USAGE

    async def run(stop: StopSignal) -> None:
        if rotated_log is not None:
            rotated_log.start()
        watch = None if cluster_dir is None else asyncio.create_task(exit_if_replaced(cluster_dir / "data", stop))
        try:
            await _run_nodes(loaded, stop, cluster_dir)
        finally:
            if watch is not None:
                watch.cancel()
            if rotated_log is not None:
                rotated_log.stop()

    def is_saving() -> bool:
        return any(
            SERVICES[kind.name].external and has_stop_progressed(Path(config.data_dir), STOP_S_MAX)
            for kind, config in loaded
        )

    return run_process(run, STOP_S_MAX, is_saving)


def _make_private(data_dir: str) -> None:
    """Creates a data directory that only its owner can read, because the logs in it hold keys and passwords."""
    if data_dir:
        with suppress(OSError):  # The service reports a directory that it cannot create.
            os.makedirs(data_dir, exist_ok=True)  # noqa: PTH103
        restrict_to_owner(data_dir)


def _service_needs(services: Sequence[str]) -> dict[str, set[str]]:
    """Returns the services on which each service depends."""
    return {name: {other for other, _ in SERVICES[name].needs.values()} for name in services}


async def exit_if_replaced(directory: Path, stop: StopSignal) -> None:
    """Ends the process without a flush if the path no longer leads to the directory that it had at the start.

    A node writes through both open files and paths, so it would lose writes or mix two directories.
    """
    descriptor = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)  # Its inode cannot be reused while it is open.
    try:
        while not _is_replaced(directory, descriptor):
            # A stop request ends the wait, so that a check precedes the flush.
            with suppress(TimeoutError):
                async with asyncio.timeout(DIRECTORY_POLL_S):
                    if stop.is_set:
                        await asyncio.sleep(DIRECTORY_POLL_S)
                    else:
                        await stop.wait()
        os._exit(1)
    finally:
        os.close(descriptor)


def _is_replaced(path: Path, descriptor: int) -> bool:
    try:
        return not os.path.samestat(path.stat(), os.fstat(descriptor))
    except OSError as error:  # A network file system can recover from other errors.
        return isinstance(error, FileNotFoundError | NotADirectoryError)


async def _run_nodes(loaded: Sequence[LoadedService], stop: StopSignal, cluster_dir: Path | None) -> None:
    _, first_config = loaded[0]
    colocation = None
    live = None
    snapshot_pages = None
    if cluster_dir is not None:
        # Imported lazily: only the nodes of a local cluster have snapshots.
        from orrery.snapshots.live import LiveCluster
        from orrery.snapshots.pages import SnapshotPages
        from plugin.local.state import ClusterDirectory

        directory = ClusterDirectory(str(cluster_dir))
        if first_config.clock.single_process:
            colocation = StartupCoordinator(_service_needs([kind.name for kind, _ in loaded]), stop)
            live = LiveCluster(directory, colocation.clock_offset)
        snapshot_pages = SnapshotPages(directory, live)

    async def run_node(kind: type[Service[ServiceConfig]], config: ServiceConfig) -> None:
        if colocation is not None:
            LOG_IDENTITY.set((kind.name, config.node))
        async with open_runtime(config) as runtime:
            if colocation is not None:
                await colocation.wait_for_dependencies(kind.name)
            runner = ServiceRunner(kind, runtime, config, colocation)
            if live is not None:
                live.add_node(runner)
            if snapshot_pages is not None:
                snapshot_pages.add_routes(runner.admin_routes, config)
            await runner.run(stop)

    async with asyncio.TaskGroup() as group:
        for kind, config in loaded:
            group.create_task(run_node(kind, config), name=config.node)


def load_service(service: str, file: str | None, environment: Mapping[str, str], *, insecure: bool) -> LoadedService:
    """Returns the service class and its configuration. The environment overrides the file. Raises OSError,
    ValueError.
    """
    spec = find_spec(service)
    require_installed(spec, is_alone=True)
    config = resolve_value_files(read_config(service, file, environment))
    if spec.has_external_replication:
        members = getattr(config, spec.name).members
        require_installed(spec, is_alone=len(members) <= 1)
    if not insecure and config.tls.client_certificates != "required":
        _require_loopback(config)
    return service_class(spec), config


def read_config(service: str, file: str | None, environment: Mapping[str, str]) -> ServiceConfig:
    """Returns a validated configuration. Raises OSError, ValueError.

    The result is cached by its input, so that a forked process can use its parent's.
    """
    text = decode_text(Path(file).read_bytes(), file) if file is not None else None
    variables = frozenset((name, environment[name]) for name in environment if name.startswith(PREFIX))
    return _parse_config(service, text, file or "no file", variables)


@lru_cache(CACHED_CONFIGS_MAX)
def _parse_config(service: str, text: str | None, file: str, variables: frozenset[tuple[str, str]]) -> ServiceConfig:
    return load(config_class(find_spec(service)), text, dict(variables), file=file, reserved=RESERVED)


def _require_loopback(config: ServiceConfig) -> None:
    """Rejects a listen address that other machines can reach, because clients are not authenticated."""
    if any(address.host and not is_loopback(address.host) for address in config.shared_addresses):
        raise _InvalidStartupConfig("shared_ports can be reached from other machines; add --insecure if intended")
    for key, _, value in iter_values(config):
        if not key.endswith((".listen", "_listen")):
            continue
        addresses = (value,) if isinstance(value, str) else value
        for address in addresses:
            if address and not is_loopback(address.rpartition(":")[0]):
                raise _InvalidStartupConfig(
                    f"{key} = {address!r} can be reached from other machines; add --insecure if that is intended"
                )
