"""The hint of `orrery run` for a Terraform command that could not reach S3 Control. See docs/terraform.md."""

import shlex
import socket
from collections.abc import Mapping, Sequence
from pathlib import PurePath

PROGRAMS = ("terraform", "terragrunt", "tofu")
S3_CONTROL_HOST = "000000000000.localhost"


def terraform_hint(argv: Sequence[str], environment: Mapping[str, str]) -> str:
    """Returns the hint, or an empty string. The AWS provider retries a failed lookup for minutes without a message."""
    if PurePath(argv[0]).name not in PROGRAMS or "AWS_ENDPOINT_URL_S3_CONTROL" not in environment:
        return ""
    if environment.get("HTTP_PROXY") == environment["AWS_ENDPOINT_URL"]:
        return ""
    try:
        socket.getaddrinfo(S3_CONTROL_HOST, None)
    except OSError:
        script = f"HTTP_PROXY=$AWS_ENDPOINT_URL NO_PROXY=127.0.0.1 {shlex.join(argv)}"
        return (
            f"the AWS provider reads a bucket's tags at {S3_CONTROL_HOST}, which this machine does not resolve.\n"
            f"  Add `127.0.0.1 {S3_CONTROL_HOST}` to /etc/hosts, or use the cluster as the command's HTTP proxy:\n"
            f"  orrery run -- sh -c {shlex.quote(script)}"
        )
    return ""
