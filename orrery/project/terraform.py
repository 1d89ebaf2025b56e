"""Lets a Terraform command of `orrery run` reach S3 Control without DNS. See docs/terraform.md."""

import socket
from collections.abc import Mapping, Sequence
from pathlib import PurePath

from runtime.terminal import print_error

PROGRAMS = ("terraform", "terragrunt", "tofu")
S3_CONTROL_HOST = "000000000000.localhost"


def terraform_variables(argv: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that make the cluster the command's HTTP proxy, if it is Terraform and needs that.

    The AWS provider retries a failed lookup for minutes without a message, so this prints what it decides.
    """
    if PurePath(argv[0]).name not in PROGRAMS or "init" in argv or "AWS_ENDPOINT_URL_S3_CONTROL" not in environment:
        return {}
    try:
        socket.getaddrinfo(S3_CONTROL_HOST, None)
    except OSError:
        problem = f"this machine does not resolve {S3_CONTROL_HOST}, at which the AWS provider reads a bucket's tags"
    else:
        return {}
    if "HTTP_PROXY" in environment or "http_proxy" in environment:
        print_error(f"warning: {problem}; add `127.0.0.1 {S3_CONTROL_HOST}` to /etc/hosts, or unset HTTP_PROXY")
        return {}
    print_error(f"{problem}, so the cluster is the command's HTTP_PROXY; NO_PROXY exempts other hosts")
    listed = (environment.get("NO_PROXY") or environment.get("no_proxy", "")).split(",")
    # `localhost` would also exempt its subdomains.
    hosts = [host for host in map(str.strip, listed) if host.lstrip("*.") not in ("", "localhost", "127.0.0.1")]
    exempt = ",".join(["127.0.0.1", *hosts])
    return {"HTTP_PROXY": environment["AWS_ENDPOINT_URL"], "NO_PROXY": exempt, "no_proxy": exempt}
