"""The `orrery` command. It imports only the chosen command, which keeps --help fast and servers small."""

import argparse
import errno
import gc
import os
import sys
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import cast

from cluster.deployment.catalog import SERVICES
from orrery.cli.cluster_arguments import add_cluster_arguments
from orrery.cli.command_parser import COMPLETE, CONTROLLER, LazyCommandParser
from plugin.arguments import add_data_dir
from plugin.local.discovery import NamedDirectory, ParentCluster

COMMANDS = {
    "init": ("orrery.init.command", "write orrery.toml, optionally from a compose file"),
    "run": ("orrery.project.run", "run a command against a temporary cluster"),
    "explore": ("orrery.explore.command", "rerun tests with one request fault at a time, and report the bugs"),
    "users": ("orrery.users.command", "manage users, roles and credentials, and read the audit log"),
    "requests": ("orrery.requests.command", "print the requests that clients send, and why they fail"),
    "fault": ("orrery.faults.command", "make single requests fail: add, list and remove fault rules"),
    "clock": ("orrery.clock.command", "move a one-process cluster's time forward, so that keys and leases expire"),
    "snapshot": ("orrery.snapshots.command", "save the cluster's data under a name, and return to it"),
    "backup": ("orrery.backup.command", "back up a running cluster; list and verify backups"),
    "recover": ("orrery.maintenance.recover", "rebuild a service from one member after most of its disks are lost"),
    "restore": ("orrery.backup.restore_command", "create a new cluster from a backup"),
    "console": ("orrery.console.command", "print the web console's URL, or serve a console for a remote cluster"),
    "container": ("orrery.container.command", "run a development cluster as the main process of a container"),
    "forward": ("orrery.addresses.forward", "serve one address for several nodes in containers"),
    "btree": ("orrery.btree.command", "inspect the files of a B+tree engine that is not in use"),
    "check": ("lab.checkers.command", "check a history; exits 0 if valid, 1 if not, 2 if unknown"),
    "chaos": ("orrery.chaos.command", "inject faults under traffic and check the recorded history"),
    "sim": ("lab.sim.command", "run clusters in the deterministic simulator"),
    "learn": ("orrery.learn.command", "write an algorithm, see counterexamples, and run it in a cluster"),
    "demo": ("lab.demos.command", "show how a data structure or protocol works, in a few lines"),
    "lsm": ("orrery.lsm.command", "inspect the directory of an LSM engine"),
    "completion": ("orrery.cli.completion", "print the completion script for bash, zsh or fish"),
}
"""Commands whose own module declares their arguments and runs them, with their summaries."""
OPERATOR_COMMANDS = (
    "users",
    "requests",
    "fault",
    "clock",
    "snapshot",
    "backup",
    "restore",
    "recover",
    "chaos",
    "add",
    "remove",
)
"""The commands that read or change a cluster's data with its key, regardless of ORRERY_TOKEN."""
READING_COMMANDS = ("env", "status", "logs")
"""The cluster commands that root runs as itself. It runs the others as the user who owns the cluster."""
SIGNALING_COMMANDS = ("down", "stop", "kill", "pause", "resume", "reset")
"""The cluster commands that also work if the cluster's owner cannot read root's installation of Orrery."""
STACK_COMMANDS = ("requests", "fault", "status")
"""The commands that run in Orrery's container if the directory has a compose override, and no local cluster runs."""
SERVICE_GROUP = "Use the services"
GROUPS = {
    "Run a local cluster": (
        "init",
        "up",
        "run",
        "env",
        "status",
        "console",
        "logs",
        "requests",
        "clock",
        "snapshot",
        "down",
        "reset",
    ),
    SERVICE_GROUP: (),
    "Inject faults": ("explore", "fault", "kill", "stop", "start", "pause", "resume", "partition", "heal", "chaos"),
    "Operate a cluster": ("restart", "add", "remove", "users", "backup", "restore", "recover", "doctor"),
    "Deploy on your own machines": ("serve", "config", "health", "make-key", "forward", "container"),
    "Study and debug": ("learn", "demo", "sim", "check", "lsm", "btree"),
    "Other": ("help", "completion", "version"),
}
"""The sections of `orrery --help`. Commands that are not listed belong to a service."""
MODULES = {
    "up": "orrery.cli.up",
    "status": "orrery.cli.status_command",
    "env": "orrery.cli.env_command",
    "logs": "orrery.cli.logs",
    "doctor": "orrery.cli.doctor",
    "add": "orrery.maintenance.members",
    "remove": "orrery.maintenance.members",
}
"""The module of each cluster command that is not in `orrery.cli.commands`. Each command is a function that takes
the cluster directory, and its options as keyword arguments.
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs one command and returns its exit code: 0 success, 1 failure, 2 usage error, 130 interrupted."""
    argv = list(sys.argv[1:] if arguments is None else arguments)
    if argv == [CONTROLLER]:
        _run_controller()
    parser = command_parser()
    if argv[:1] == [COMPLETE]:
        from orrery.cli.completion import completion_candidates

        print(*completion_candidates(parser, argv[1:]), sep="\n")
        return 0
    if not argv:
        parser.print_help(sys.stderr)
        return 2
    if argv[0] in ("--version", "-V"):
        argv = ["version"]
    options = vars(parser.parse_args(argv))
    command = options.pop("command")
    del options["version"]
    if command == "help":
        parser.print_help_for(options["words"])
        return 0
    try:
        return _run_command(command, options, argv)
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        # The reader (`| head`) has exited. Python would report the error again when it flushes stdout at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0


def _run_controller() -> None:
    # Garbage collections during the imports would find nothing.
    gc.disable()
    from orrery.testing import controller

    gc.freeze()
    gc.enable()
    controller.main()


def _run_command(command: str, options: dict[str, object], argv: Sequence[str]) -> int:
    if command == "version":
        from cluster.version import VERSION

        print(f"orrery {VERSION} (Python {sys.version.split()[0]})")
        return 0
    if command == "health":
        from orrery.node.health import default_admin_address, health

        return health(str(options["admin"] or default_admin_address()))
    if command == "serve":
        from orrery.node.serve import serve

        return serve(**options)  # type: ignore[arg-type]  # names and types are those of command_parser
    if command == "make-key":
        from orrery.supervision.keys import make_key_command

        return make_key_command(cast("list[str]", options["files"]))
    from plugin.errors import OperatorError
    from runtime.terminal import print_error

    if command in OPERATOR_COMMANDS:
        from plugin.credentials import warn_if_user_token_is_ignored

        warn_if_user_token_is_ignored()
    try:
        if command == "config":
            from orrery.configuration.reference import config

            return config(**options)  # type: ignore[arg-type]  # names and types are those of command_parser
        data_dir = options.get("data_dir")
        if data_dir and data_dir == os.environ.get("ORRERY_DATA_DIR") and not isinstance(data_dir, NamedDirectory):
            from orrery.project.other_project import reject_other_project

            reject_other_project(str(data_dir))
        has_other_source = any(options.get(name) for name in ("admin", "registry", "file"))
        if command in STACK_COMMANDS and not has_other_source:
            from orrery.container.stack import forward_to_stack

            forward_to_stack(argv, cast("str", options["data_dir"]))
        if command == "env":
            from orrery.container.stack import reject_env_in_stack

            reject_env_in_stack(cast("str", options["data_dir"]))
        run = cast("Callable[..., int] | None", options.pop("run", None))
        if run is None:
            run = _load_cluster_command(command, cast("str", options.pop("data_dir")), options)
        return int(run(**options))
    except OperatorError as error:
        print_error(str(error))
        return error.code
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            place = options.get("data_dir", "this directory")
            print_error(f"the disk that holds {place} is full: free some space, then try again")
        elif error.errno in (errno.EACCES, errno.EPERM, errno.EROFS) and error.filename:
            print_error(f"cannot use {error.filename}: {error.strerror}")
        else:
            raise
        return 1


def _load_cluster_command(command: str, data_dir: str, options: dict[str, object]) -> Callable[..., int]:
    """Returns the function of a command that takes the cluster's directory. Raises OperatorError."""
    from plugin.errors import OperatorError
    from plugin.local.state import ClusterDirectory

    directory = ClusterDirectory(data_dir)
    if isinstance(data_dir, ParentCluster) and command == "reset" and options["yes"]:
        raise OperatorError(
            f"there is no cluster in this directory; to wipe the one in {data_dir}, name it with --data-dir", 2
        )
    if isinstance(data_dir, ParentCluster) and command == "up":
        from orrery.supervision.parent_cluster import up_in_subdirectory

        return partial(up_in_subdirectory, directory)
    function = getattr(import_module(MODULES.get(command, "orrery.cli.commands")), command)
    if command not in READING_COMMANDS and directory.other_owner():
        import_module("runtime.real.keeper_process")  # The only module that SIGNALING_COMMANDS import later.
        directory.become_owner(imports_modules=command not in SIGNALING_COMMANDS)
    return partial(function, directory)


def command_parser() -> LazyCommandParser:
    """Returns the parser of all commands, without importing any of them."""
    parser = LazyCommandParser(
        prog="orrery",
        usage="orrery [--version] COMMAND [OPTION ...]",
        description="A whole cloud backend that you can read, run and break.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("-V", "--version", action="store_true", help="print the version and exit")
    commands = parser.add_subparsers(
        dest="command", metavar="COMMAND", required=True, prog="orrery", help=argparse.SUPPRESS
    )
    summaries: dict[str, str] = {}

    def add_command(name: str, text: str, *, cluster: bool = True) -> LazyCommandParser:
        summaries[name] = text
        command = commands.add_parser(name, description=text[0].upper() + text[1:] + ".")
        if cluster:
            add_data_dir(command, "the cluster's directory")
        return command

    _add_lifecycle_commands(add_command)
    _add_node_commands(add_command)
    _add_network_commands(add_command)
    _add_deployment_commands(add_command)
    for name, spec in SERVICES.items():
        if spec.command:
            service_command = add_command(spec.command_name or name, spec.command, cluster=False)
            service_command.module = f"services.{name}.operations.command"
    for name, (module, text) in COMMANDS.items():
        add_command(name, text, cluster=False).module = module
    help_command = add_command("help", "describe a command, as its --help does", cluster=False)
    help_command.add_argument("words", nargs="*", metavar="COMMAND", help="such as `up` or `fault add`")
    add_command("version", "print the version", cluster=False)
    parser.epilog = _format_command_groups(summaries)
    return parser


def _add_lifecycle_commands(add_command: Callable[..., LazyCommandParser]) -> None:
    """Declares the commands that start, inspect and stop a whole cluster."""
    up = add_command("up", "start the cluster as local processes and wait until it is ready")
    add_cluster_arguments(up)
    up.add_argument(
        "-d", "--detach", action="store_true", help="return when the cluster is ready, and leave it running"
    )

    env = add_command("env", "print the environment variables that clients read").add_mutually_exclusive_group()
    env.add_argument("--json", dest="as_json", action="store_true", help="one object instead of shell exports")
    env.add_argument("--explain", action="store_true", help="show the source of each variable, without secrets")
    status = add_command("status", "show the state of each node and any problems")
    status.add_argument("--json", dest="as_json", action="store_true", help="print JSON")
    status.add_argument("--registry", metavar="HOST:PORT,...", help="show the cluster of this registry instead")
    add_command("down", "stop the cluster and keep its data")
    add_command("reset", "stop the cluster and delete its data").add_argument(
        "--yes", action="store_true", help="do not ask for confirmation"
    )

    logs = add_command("logs", "print the logs of services or nodes")
    logs.add_argument("which", nargs="*", metavar="SERVICE|NODE", help="such as kv or cache-1 (default: all)")
    logs.add_argument("-f", "--follow", action="store_true", help="keep printing new lines")
    logs.add_argument(
        "--lines",
        "--tail",
        metavar="N",
        type=_parse_line_count,
        default=50,
        help="lines per log, or `all` (default: %(default)s)",
    )
    logs.add_argument("--json", dest="raw", action="store_true", help="print JSON records even on a terminal")

    add_command("doctor", "check this machine and the nodes' disks for problems").add_argument(
        "--json", dest="as_json", action="store_true", help="print JSON"
    )


def _parse_line_count(text: str) -> int:
    """Parses the value of `--tail`. As in Docker, `all` and a negative number select all lines."""
    if text == "all":
        return sys.maxsize
    try:
        count = int(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} must be a number or `all`") from None
    return sys.maxsize if count < 0 else count


def _add_node_commands(add_command: Callable[..., LazyCommandParser]) -> None:
    """Declares the commands that act on single nodes."""
    for name, text, meaning in (
        ("stop", "stop nodes gracefully", "all its nodes"),
        ("start", "start nodes and wait until they are ready", "its nodes that are down"),
        ("kill", "kill nodes with SIGKILL; they stay down until started", "its leader"),
        ("pause", "freeze nodes with SIGSTOP", "its leader"),
        ("resume", "resume paused nodes", "its paused nodes"),
    ):
        command = add_command(name, text)
        command.add_argument("nodes", nargs="+", metavar="NODE|SERVICE", help=f"such as kv-1, or kv for {meaning}")
        if name == "start":
            command.add_argument(
                "--wait",
                metavar="S",
                type=float,
                default=30.0,
                help="seconds to become ready; 0 does not wait (default: 30)",
            )

    joining = add_command("add", "add a node to a running service")
    joining.add_argument("service", metavar="SERVICE", help="such as kv or gateway; cache-4=HOST:PORT with --registry")
    joining.add_argument(
        "--wait", metavar="S", type=float, default=60.0, help="seconds to become ready (default: %(default)g)"
    )
    leaving = add_command("remove", "remove a node from its service and delete its data")
    leaving.add_argument("node", metavar="NODE", help="such as kv-4")
    for command in joining, leaving:
        command.add_argument(
            "--registry",
            metavar="HOST:PORT,...",
            help="the registry of a cluster that `orrery up` did not start; you start and stop its processes",
        )

    restart = add_command("restart", "restart nodes one at a time without losing a quorum")
    restart.add_argument(
        "nodes", nargs="*", metavar="NODE|SERVICE", help="such as kv-1 or kv (default: all running nodes)"
    )
    restart.add_argument(
        "--wait", metavar="S", type=float, default=60.0, help="seconds for each to become ready (default: %(default)g)"
    )

    restart.add_argument("--rolling", action="store_true", help="has no effect; restarts are always rolling")


def _add_network_commands(add_command: Callable[..., LazyCommandParser]) -> None:
    """Declares the commands that cut and restore links."""
    partition = add_command("partition", "cut the links between nodes; clients still reach all of them")
    partition.add_argument(
        "sides",
        nargs="+",
        metavar="NODE,...",
        help="groups such as kv-1,kv-2 kv-3; a single group is isolated; a service means its leader",
    )
    partition.add_argument("--one-way", action="store_true", help="drop only the messages that the first group sends")
    add_command("heal", "end all partitions and fault rules, or all faults").add_argument(
        "--all", dest="all_faults", action="store_true", help="also resume paused nodes and start those that are down"
    )


def _add_deployment_commands(add_command: Callable[..., LazyCommandParser]) -> None:
    """Declares the commands that need no cluster directory."""
    serve = add_command("serve", "run one node in the foreground, as a container does", cluster=False)
    serve.add_argument("service", metavar="SERVICE")
    serve.add_argument("--config", metavar="FILE", help="a TOML file; ORRERY_* overrides it (default: $ORRERY_CONFIG)")
    serve.add_argument("--node", help="overrides `node`")
    serve.add_argument("--data-dir", metavar="DIR", help="overrides `data_dir`")
    serve.add_argument("--log-file", metavar="FILE", help="log to a rotated file")
    serve.add_argument("--insecure", action="store_true", help="allow addresses that other machines can reach")

    config = add_command("config", "list the settings, or validate a file with `config check FILE`", cluster=False)
    config.add_argument("service", nargs="?", metavar="SERVICE|check", help="list only this service's settings")
    config.add_argument("file", nargs="?", metavar="FILE", help="the TOML file to check")
    config.add_argument("--json", dest="as_json", action="store_true", help="print JSON")

    health = add_command("health", "exit 0 if a node is ready, for health checks", cluster=False)
    health.add_argument("--admin", metavar="HOST:PORT", help="its admin port (default: $ORRERY_ADMIN__LISTEN)")
    key = add_command("make-key", "create key files that do not exist yet", cluster=False)
    key.add_argument("files", metavar="FILE", nargs="+")


def _format_command_groups(summaries: dict[str, str]) -> str:
    listed = {name for names in GROUPS.values() for name in names}
    groups = GROUPS | {SERVICE_GROUP: tuple(name for name in summaries if name not in listed)}
    sections = []
    for title, names in groups.items():
        lines = [f"  {name:<11} {summaries[name]}" for name in names]
        sections.append("\n".join([f"{title}:", *lines]))
    footer = (
        "`orrery COMMAND --help` describes a command. The cluster's directory is\n"
        "--data-dir, $ORRERY_DATA_DIR, or .orrery here or next to orrery.toml."
    )
    return "\n\n".join([*sections, footer])


if __name__ == "__main__":
    sys.exit(main())
