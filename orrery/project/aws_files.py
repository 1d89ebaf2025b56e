"""The files that AWS clients read in place of ~/.aws, so that they reach no other server and use no real account."""

import configparser
import os
from collections.abc import Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

_FILES = {"AWS_CONFIG_FILE": "config", "AWS_SHARED_CREDENTIALS_FILE": "credentials"}
_KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_HARMLESS_SETTINGS = (
    *("region", "output", "cli_*", "retry_mode", "max_attempts", "defaults_mode", "parameter_validation"),
    *("tcp_keepalive", "sdk_ua_app_id", "*_checksum_*", "*_compression*", "signature_version"),
    *("addressing_style", "payload_signing_enabled", "multipart_*", "max_concurrent_requests", "max_queue_size"),
    *("max_bandwidth", "io_chunksize", "preferred_transfer_client"),
)
"""Patterns of the settings that select neither a server nor credentials, in a profile or under a key such as `s3`."""


def aws_isolation(scratch: Path, cluster: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that keep AWS clients from using ~/.aws and an instance's role.

    If the variables in `cluster` have keys, the files in `scratch` get the user's profiles, with these keys and only
    the harmless settings. Existing files are kept, because `aws configure` writes to them.
    """
    variables = {"BOTO_CONFIG": str(scratch / "boto"), "AWS_EC2_METADATA_DISABLED": "true"}
    (scratch / "boto").touch(mode=0o600)
    keys = {name.lower(): cluster[name] for name in _KEYS if name in cluster}
    for variable, name in _FILES.items():
        copy = scratch / f"aws-{name}"
        variables[variable] = str(copy)
        if not copy.exists():
            copy.touch(mode=0o600)
            if keys:
                copy.write_text(_copy_profiles(os.environ.get(variable) or f"~/.aws/{name}", keys), encoding="utf-8")
    return variables


def _copy_profiles(path: str, keys: Mapping[str, str]) -> str:
    """Returns the text of a file's profiles, with `keys` in place of their credentials."""
    parser = configparser.RawConfigParser(strict=False)
    with suppress(configparser.Error, UnicodeError):
        parser.read(os.path.expanduser(os.path.expandvars(path)), encoding="utf-8-sig")  # noqa: PTH111 - it never raises
    lines = []
    for section in parser.sections():
        if section.startswith(("sso-session ", "services ")) or section == "plugins":
            continue
        lines += [f"[{section}]", *(f"{name} = {value}" for name, value in keys.items())]
        for name, value in parser.items(section):
            lines += _harmless_lines(name, value)
    return "".join(f"{line}\n" for line in lines)


def _harmless_lines(name: str, value: str) -> list[str]:
    """Returns a setting's lines, or none. The nested settings of a key such as `s3` are on the following lines."""
    first, *nested = value.split("\n")
    if first or not nested:
        return [f"{name} = {first}"] if _is_harmless(name) else []
    kept = [f"  {line}" for line in nested if _is_harmless(line.partition("=")[0].strip())]
    return [f"{name} =", *kept] if kept else []


def _is_harmless(name: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in _HARMLESS_SETTINGS)
