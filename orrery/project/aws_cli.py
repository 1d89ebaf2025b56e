"""The programs `awslocal` and `aws` for commands that run against a cluster.

Both run the user's AWS CLI with `--endpoint-url`, because older versions ignore AWS_ENDPOINT_URL. Of several such
options, the CLI uses the last.
"""

import os
import re
import shlex
import shutil
from collections.abc import Mapping
from pathlib import Path

from cluster.deployment.catalog import SERVICES
from plugin.errors import OperatorError
from runtime.terminal import print_error

_MISSING = "the AWS CLI is not installed; install it so that `aws` is on PATH, for example with `pipx install awscli`"
_ALWAYS_SIGN = 'for word do shift; [ "$word" = --no-sign-request ] || set -- "$@" "$word"; done\n'
"""Shell code that removes an option. LocalStack treats an unsigned request as root's, and Orrery as anonymous."""
_SCRIPT_HOME = """for word do
    shift
    case $word in file://~/* | fileb://~/*) word=${word%%~*}$HOME${word#*~} ;; esac
    set -- "$@" "$word"
done
in_home() { case $1 in "~"*/* | '$HOME/'* | '${HOME}/'*) printf %s "$HOME/${1#*/}" ;; *) printf %s "$1" ;; esac; }
AWS_CONFIG_FILE=$(in_home "${AWS_CONFIG_FILE:-$HOME/.aws/config}")
AWS_SHARED_CREDENTIALS_FILE=$(in_home "${AWS_SHARED_CREDENTIALS_FILE:-$HOME/.aws/credentials}")
export AWS_CONFIG_FILE AWS_SHARED_CREDENTIALS_FILE
"""
"""Shell code that resolves the CLI's files in the script's HOME, because the CLI runs with the user's."""
_SCRIPT_REGION = """[ "$AWS_REGION" = {region} ] && unset AWS_REGION
if [ -z "$AWS_REGION" ] && [ "$AWS_DEFAULT_REGION" = {region} ] && [ -f "$AWS_CONFIG_FILE" ]; then
    sed -n '/^\\[default\\]/,/^\\[/p' "$AWS_CONFIG_FILE" | grep -q '^region' && unset AWS_DEFAULT_REGION
fi
"""
"""Shell code that lets a region that a script has exported or configured take precedence over the cluster's."""
_QUEUE_ARN = """case " $* " in *" --protocol"[\\ =]"sqs "*)
    account=" $* " previous=
    account=${account#*arn:aws:sns:}
    account=${account%% *}
    for word do
        shift
        case "$previous $word" in
        "--notification-endpoint http"*://*/*) word=arn:aws:sqs:${account%:*}:${word##*/} ;;
        *" --notification-endpoint=http"*://*/*) word=${word%%=*}=arn:aws:sqs:${account%:*}:${word##*/} ;;
        esac
        previous=$word
        set -- "$@" "$word"
    done
esac
"""
"""Shell code that subscribes a queue by its ARN. Early LocalStack releases also accept its URL, and SNS does not."""
_FIND_API = """api= is_value=
for word do
    [ -n "$is_value" ] && is_value= && continue
    case $word in --*=* | --debug | --no-*) ;; --*) is_value=1 ;; *) api=$word && break ;; esac
done
"""
"""Shell code that sets `api` to the first argument that is neither an option nor an option's value."""
_API_VARIABLE = re.compile("AWS_ENDPOINT_URL_([A-Z][A-Z0-9_]*+)")
_COMMANDS = {
    "CLOUDWATCH_LOGS": "logs",
    "COGNITO_IDENTITY_PROVIDER": "cognito-idp",
    "EVENTBRIDGE": "events",
    "SFN": "stepfunctions",
}
"""The CLI's commands for the common APIs whose variables have other names."""


def write_wrappers(folder: Path, endpoint: str, environment: Mapping[str, str], *, overrides: bool) -> str:
    """Writes the programs into `folder`, and returns a PATH that starts with it.

    `awslocal` uses `endpoint`, unless a variable such as AWS_ENDPOINT_URL_KMS names another server for an API that
    the cluster does not have. With `overrides`, `aws` also uses it in place of its own --endpoint-url, and both sign
    every request. If they cannot be run from `folder`, it raises OperatorError with `overrides`, and otherwise warns.
    """
    path = environment.get("PATH", os.defpath)
    folder.mkdir(exist_ok=True)
    cli = shutil.which("aws", path=path)
    if cli:
        programs = _wrapper_scripts(cli, endpoint, environment, overrides=overrides)
    else:
        message = shlex.quote(f"orrery: {_MISSING}")
        failure = f"echo {message} >&2\nexit 127"
        programs = {"awslocal": failure}
        if overrides:
            programs["aws"] = failure
    for name, text in programs.items():
        (folder / name).write_bytes(os.fsencode(f"#!/bin/sh\n{text}\n"))
        (folder / name).chmod(0o700)
    if os.pathsep in str(folder) or not os.access(folder / "awslocal", os.X_OK):
        problem = f"cannot run programs from {folder}, so `aws` would not be directed to the cluster"
        advice = "set TMPDIR to a directory that is not mounted noexec and has no colon in its path"
        if overrides:
            raise OperatorError(f"{problem}; {advice}")
        if cli:
            print_error(f"warning: {problem} except by AWS_ENDPOINT_URL; {advice}")
    return f"{folder}{os.pathsep}{path}"


def _wrapper_scripts(cli: str, endpoint: str, environment: Mapping[str, str], *, overrides: bool) -> dict[str, str]:
    """Returns the shell code of `awslocal` and `aws`, which run the AWS CLI at the path `cli`."""
    code = _choose_endpoint(endpoint, environment)
    if overrides:
        region = shlex.quote(environment.get("AWS_DEFAULT_REGION", ""))
        code += _ALWAYS_SIGN + _QUEUE_ARN + _SCRIPT_HOME + _SCRIPT_REGION.format(region=region)
    # Without the wrappers on its PATH, a version manager's shim cannot find them in place of the CLI.
    # A shim also needs the user's HOME, which init scripts do not have.
    path = shlex.quote(environment.get("PATH", os.defpath))
    home = shlex.quote(environment.get("HOME", "/"))
    program = shlex.quote(str(Path(cli).absolute()))
    code += f"export PATH={path} HOME={home}\nexec {program}"
    forces_endpoint = f'{code} "$@" --endpoint-url "$endpoint"'
    defaults_to_endpoint = f'{code} --endpoint-url "$endpoint" "$@"'
    return {"awslocal": forces_endpoint, "aws": forces_endpoint if overrides else defaults_to_endpoint}


def _choose_endpoint(endpoint: str, environment: Mapping[str, str]) -> str:
    """Returns shell code that sets `endpoint` for the API that the arguments name."""
    code = f"endpoint={shlex.quote(endpoint)}\n"
    served_apis: list[str] = []
    for spec in SERVICES.values():
        is_running = any(each.name in environment for each in spec.environment if each.name.startswith("ORRERY_"))
        if is_running or not spec.shares_name:  # Otherwise its variables may name another emulator.
            served_apis += spec.aws_sdk_ids
    exceptions = []
    for name, url in environment.items():
        match = _API_VARIABLE.fullmatch(name)
        if not url or match is None:
            continue
        api = match[1]
        if api not in served_apis:
            exceptions.append(f"case $api in {_command_pattern(api)}) endpoint={shlex.quote(url)} ;; esac\n")
    return "".join([code, _FIND_API, *exceptions]) if exceptions else code


def _command_pattern(api: str) -> str:
    """Returns a shell pattern for an API's command, as in `secretsmanager` and `cognito-identity`."""
    return _COMMANDS.get(api) or "|".join(api.lower().replace("_", separator) for separator in ("", "-"))
