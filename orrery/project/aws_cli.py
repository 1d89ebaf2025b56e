"""The programs `awslocal` and `aws` for commands that run against a cluster.

Both run the user's AWS CLI with `--endpoint-url`, because older versions ignore AWS_ENDPOINT_URL. Of several such
options, the CLI uses the last.
"""

import os
import shlex
import shutil
from collections.abc import Mapping
from pathlib import Path

_MISSING = "the AWS CLI is not installed; install it so that `aws` is on PATH, for example with `pipx install awscli`"
_ALWAYS_SIGN = 'for word do shift; [ "$word" = --no-sign-request ] || set -- "$@" "$word"; done\n'
"""Shell code that removes an option. LocalStack treats an unsigned request as root's, and Orrery as anonymous."""


def write_wrappers(folder: Path, endpoint: str, environment: Mapping[str, str], *, overrides: bool) -> str:
    """Writes the programs into `folder`, and returns a PATH that starts with it.

    `awslocal` always uses `endpoint`. With `overrides`, `aws` also uses it in place of its own --endpoint-url, and
    both sign every request.
    """
    path = environment.get("PATH", os.defpath)
    folder.mkdir(exist_ok=True)
    if found := shutil.which("aws", path=path):
        # Without the wrappers on its PATH, a version manager's shim cannot find them in place of the CLI.
        # A shim also needs the user's HOME, which init scripts do not have.
        home = shlex.quote(environment.get("HOME", "/"))
        run = f"export PATH={shlex.quote(path)} HOME={home}\nexec {shlex.quote(str(Path(found).absolute()))}"
        option = f"--endpoint-url {shlex.quote(endpoint)}"
        always = f'{_ALWAYS_SIGN if overrides else ""}{run} "$@" {option}'
        programs = {"awslocal": always, "aws": always if overrides else f'{run} {option} "$@"'}
    else:
        failure = f"echo {shlex.quote(f'orrery: {_MISSING}')} >&2\nexit 127"
        programs = dict.fromkeys(("awslocal", "aws") if overrides else ("awslocal",), failure)
    for name, text in programs.items():
        (folder / name).write_bytes(os.fsencode(f"#!/bin/sh\n{text}\n"))
        (folder / name).chmod(0o700)
    return f"{folder}{os.pathsep}{path}"
