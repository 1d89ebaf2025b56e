"""The options that `orrery up` and `orrery run` have in common."""

import argparse


def add_cluster_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the options that describe a cluster."""
    command.add_argument(
        "--services",
        metavar="A,B",
        help="services to add to the cluster, with their dependencies, such as cache or redis; `all` includes the"
        " optional ones (default for a new cluster: all that are not optional)",
    )
    command.add_argument(
        "--port-base",
        metavar="N|auto",
        type=_parse_port_base,
        help="the first port of a new cluster; `auto` finds a free range (default for `up` without --ports: 23790)",
    )
    command.add_argument(
        "--ports",
        metavar="standard|auto|NAME=PORT,...",
        help="also listen on the standard ports, such as 6379 and 4566; redis=6380 moves one, and s3=off omits one",
    )
    command.add_argument(
        "--dev", action=argparse.BooleanOptionalAction, help="behave like an emulator: accept any AWS credentials"
    )
    command.add_argument("--profile", choices=("standard", "small"), help="small: one node per service, in one process")
    command.add_argument("--host", type=_ip_address, help="the IP address to listen on (default: 127.0.0.1)")
    command.add_argument("--insecure", action="store_true", help="allow a --host that other machines can reach")
    command.add_argument("--secure", action="store_true", help="use mutual TLS on all ports of a new cluster")
    command.add_argument("--users", action="store_true", help="require clients to log in; see `orrery users`")
    command.add_argument(
        "--timeout",
        metavar="S",
        type=float,
        default=60.0,
        help="seconds to wait without progress (default: 60)",
    )
    command.add_argument(
        "--set",
        metavar="SERVICE.KEY=VALUE",
        dest="settings",
        action="append",
        default=[],
        help="change a setting permanently, such as kv.engine=lsm; running nodes get it by a rolling restart;"
        " repeatable; `orrery config` lists the settings",
    )


def add_http_argument(command: argparse.ArgumentParser) -> None:
    """Declares the cluster option that only `orrery run` and `orrery explore` have."""
    command.add_argument(
        "--http",
        action="store_true",
        help="send the command's plain HTTP requests for servers on loopback through the gateway, which logs them and"
        " injects faults",
    )


def _parse_port_base(text: str) -> int | str:
    if text == "auto":
        return text
    if not text.isdecimal() or len(text) > 5:
        raise argparse.ArgumentTypeError(f"{text!r} is neither a port number nor `auto`")
    return int(text)


def _ip_address(text: str) -> str:
    import ipaddress

    try:
        return "127.0.0.1" if text == "localhost" else str(ipaddress.ip_address(text.strip("[]")))
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not an IP address") from None
