"""Finds and prepares the scripts of `create.init`, which were written for LocalStack's `ready.d` directory.

A folder's scripts run before those of its subdirectories, and a failure does not stop the others. A script needs no
execute bit or shebang line, and can have CRLF line endings. The temporary directory must allow programs to run.

LocalStack's addresses and mount points are replaced in scripts and in the files that they source, but not in data
files. The number 4566 by itself is not replaced. If a script still contains it while another server has that port, no
script runs.
"""

import os
import re
import shutil
import site
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from orrery.project.aws_cli import write_wrappers
from orrery.project.file import Project
from plugin.errors import OperatorError
from runtime.real.text_file import to_utf8
from runtime.terminal import print_error
from runtime.toml_lines import KeyPath

SUFFIXES = (".sh", ".py")
FILES_MAX = 10_000
READY = "ready.d"
_STAGES = ("boot.d", "start.d", READY, "shutdown.d")
LEGACY_FOLDER = "/docker-entrypoint-initaws.d"
"""The init folder of LocalStack's early releases, which run only its top-level `.sh` files."""
MOUNT_POINTS = (f"/etc/localstack/init/{READY}", LEGACY_FOLDER)
"""The paths of the init folder in LocalStack's container, under which scripts refer to their data files."""
_MOUNTED_PATH = re.compile(rb"(?<![\w.})])(?:%b)(?![\w.-])" % "|".join(map(re.escape, MOUNT_POINTS)).encode())
_ROOT_HOME = re.compile(rb"(?<![\w./})-])/root(?=/\.)")
"""The home directory in LocalStack's container, in the path of a configuration file."""
_LOCALSTACK_URL = re.compile(rb"http://(?:localstack|localhost|127\.0\.0\.1):4566\b")
_LOCALSTACK_PORT = re.compile(rb"(?<=[\w})\]`]):4566\b|(?<=['\"]):4566\b(?![.,}])")
"""The port after any other host or variable, but not a JSON number. It may belong to another project here."""
_LOCALSTACK_NUMBER = re.compile(rb"(?<![0-9a-zA-Z])4566(?![0-9a-zA-Z])")
_LOCALSTACK_ADDRESS = re.compile(rb"(?:[\w}\]]:|port(?:[^\w\n]{1,8}|\W?:\s{1,16}))4566(?![0-9a-z])", re.IGNORECASE)
"""The port in a data file, where the number by itself is usually an id or a part of a UUID."""
_SOURCED = re.compile(
    rb"""(?:^|[;&|({!]|\b(?:if|then|else|do)\b)[ \t]*+(?:\.|source|(?:eval|export)(?=[ \t]++"?\$\())[ \t]++
    ((?>"[^"\n]*+"?|`[^`\n]*+`?|\$\([^)\n]*+\)?|[^\s;&|])++)""",
    re.MULTILINE | re.VERBOSE,
)
"""The first argument of `.` or `source`, or the substitution in a command such as `export $(cat .env)`."""
_PATH_SEPARATOR = re.compile(rb"[\s/'\")}<|]")
_OLD_HEALTH_PATH = re.compile(rb"(?<=:4566)/health(?![\w./-])")
"""The health check of early LocalStack releases. The cluster does not serve it, because it is also a bucket's path."""
_RUN_PYTHON = (
    "import os, runpy, sys; del sys.argv[0]; "
    "sys.path[:] = [*filter(None, sys.path), os.path.dirname(sys.argv[0])]; "
    "runpy.run_path(sys.argv[0], run_name='__main__')"
)
"""Runs a script with its folder last on the module path, where a file such as `queue.py` hides no standard module."""


class InitScript(NamedTuple):
    """The copy of a script, with its original and its entry in the project file."""

    path: Path
    folder: Path
    """The folder that replaces the container's `ready.d`."""
    original: Path
    key: KeyPath


def find_init_entries(project: Project) -> dict[KeyPath, Path]:
    """Returns the folder or file of each entry. Raises OperatorError for one that does not exist."""
    entries: dict[KeyPath, Path] = {}
    for index, entry in enumerate(project.init):
        path = project.path.parent / entry
        key = ("create", "init", index)
        if os.path.isdir(path) and not os.access(path, os.R_OK | os.X_OK):  # noqa: PTH112 - it never raises
            raise project.error(key, f"init: cannot read {path}: Permission denied")
        if not path.is_dir() and not path.is_file():
            raise project.error(key, f"init: {path} does not exist")
        # The other stages prepare or clean up LocalStack's container.
        entries[key] = path / READY if any((path / stage).is_dir() for stage in _STAGES) else path
    return entries


def is_script_entry(file: Path) -> bool:
    """Returns whether an individually listed file is a script. The other files are data."""
    return file.suffix in (*SUFFIXES, ".bash", "") and file.name != ".env"


def copy_init_scripts(project: Project, scratch: Path) -> list[InitScript]:
    """Copies the entries to `scratch`, and returns their scripts in the order in which they run.

    A script then sees only what its container would mount, and its temporary files do not replace the project's. A
    file that is listed individually, or a folder without scripts, is copied next to every script. Raises OperatorError.
    """
    entries = find_init_entries(project)
    contents = {key: _list_files(project, key, path) for key, path in entries.items()}
    shared = _find_shared_files(project, entries, contents)
    scripts = []
    folders: dict[KeyPath | None, Path] = {}
    for key, path in entries.items():
        files = contents[key]
        runnable = _find_runnable(path, files)
        if not runnable:
            continue
        group = None if path.is_file() else key  # Individually listed scripts share one folder.
        if group not in folders:
            folders[group] = _copy_files(project, key, shared | files, scratch)
        folder = folders[group]
        scripts += [InitScript(folder / name, folder, files[name], key) for name in runnable]
    return scripts


def _find_shared_files(
    project: Project, entries: Mapping[KeyPath, Path], contents: Mapping[KeyPath, Mapping[Path, Path]]
) -> dict[Path, Path]:
    """Returns the files to copy next to every script, by their relative paths there. Raises OperatorError."""
    shared: dict[Path, Path] = {}
    for key, path in entries.items():
        is_folder = path.is_dir()
        if is_folder and any(name.suffix in SUFFIXES for name in contents[key]):
            continue
        is_data = is_folder or not is_script_entry(path)
        for name, file in contents[key].items():
            target = path.name / name if is_folder else name
            if target not in shared:
                shared[target] = file
            elif is_data and shared[target] != file:
                raise project.error(key, f"init: two data files have the name {target}; rename one")
    return shared


def _find_runnable(entry: Path, files: Mapping[Path, Path]) -> list[Path]:
    """Returns the relative paths of the scripts among an entry's `files`."""
    if entry.is_file():
        scripts = list(files) if is_script_entry(entry) else []
    else:
        scripts = [name for name in files if name.suffix in SUFFIXES]
    if entry == Path(LEGACY_FOLDER):
        return [name for name in scripts if len(name.parts) == 1 and name.suffix == ".sh"]
    return scripts


def _copy_files(project: Project, key: KeyPath, files: Mapping[Path, Path], scratch: Path) -> Path:
    """Returns a new folder with copies of the files. Raises OperatorError."""
    folder = Path(tempfile.mkdtemp(dir=scratch), READY)
    for name, original in files.items():
        try:
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(original, folder / name)
            (folder / name).chmod(0o700)
        except OSError as error:
            raise project.error(key, f"init: cannot copy {original}: {error.strerror}") from error
    return folder


def _list_files(project: Project, key: KeyPath, path: Path) -> dict[Path, Path]:
    """Returns the files of an entry by their relative paths. Raises OperatorError."""
    if path.is_file():
        return {Path(path.name): path}
    try:
        files = list(islice(_walk(path), FILES_MAX + 1))
    except OSError as error:
        raise project.error(key, f"init: cannot read {error.filename}: {error.strerror}") from error
    if len(files) > FILES_MAX:
        raise project.error(key, f"init: {path} has more than {FILES_MAX:,} files; name only the scripts' folder")
    return {file.relative_to(path): file for file in files}


def _walk(folder: Path) -> Iterator[Path]:
    """Yields a folder's files in alphabetical order, and then those of each subdirectory.

    The entries of a Kubernetes volume are links into `..data`. Other links to directories are not followed: one that
    leads to the application's source would run all of its Python files.
    """
    for parent, directories, files in os.walk(folder, onerror=_raise_unless_missing, followlinks=True):
        paths = [Path(parent, name) for name in sorted(files)]
        yield from filter(Path.is_file, paths)
        directories[:] = sorted(name for name in directories if not name.startswith("..") and name != "lost+found")
        subdirectories = [Path(parent, name) for name in directories]
        for link in filter(Path.is_symlink, subdirectories):
            is_volume_entry = link.parent == folder and link.readlink() == Path("..data", link.name)
            if not is_volume_entry:
                print_error(f"warning: init: {link} is a link to a directory, and is skipped")
                directories.remove(link.name)


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):  # An init folder can have other stages but no `ready.d`.
        raise error


def localstack_environment(environment: Mapping[str, str], endpoint: str, scratch: Path) -> dict[str, str]:
    """Returns the environment with the variables of LocalStack's container, and an `aws` that reaches only the
    cluster's `endpoint`: scripts and their variables name endpoints such as http://localstack:4566.

    HOME is a new directory in `scratch`, because scripts overwrite files such as ~/.aws/credentials.
    """
    home = scratch / "home"
    (home / ".aws").mkdir(parents=True)
    private = {
        "HOME": str(home),
        "PWD": str(home),
        "OLDPWD": str(home),
        "AWS_CONFIG_FILE": str(home / ".aws/config"),
        "AWS_SHARED_CREDENTIALS_FILE": str(home / ".aws/credentials"),
        "PYTHONUSERBASE": site.getuserbase(),  # It may contain boto3.
    }
    environment = {name: text for name, text in environment.items() if not name.startswith("XDG_")}
    if not endpoint:
        return {**environment, **private}
    environment = {name: os.fsdecode(_with_endpoint(os.fsencode(text), endpoint)) for name, text in environment.items()}
    url = urlsplit(endpoint)
    defaults = {"AWS_PAGER": "", "DEFAULT_REGION": environment["AWS_DEFAULT_REGION"]}
    localstack_variables = {
        "LOCALSTACK_HOST": url.netloc,
        "LOCALSTACK_HOSTNAME": url.hostname or "",
        "EDGE_PORT": str(url.port or ""),
    }
    path = write_wrappers(scratch / "init-bin", endpoint, environment, overrides=True)
    return {**defaults, **environment, **localstack_variables, **private, "AWS_ENDPOINT_URL": endpoint, "PATH": path}


def correct_scripts(scripts: Sequence[InitScript], environment: Mapping[str, str]) -> set[Path]:
    """Corrects the copies of the scripts and of the files that they source, and returns them. Other files are data."""
    corrected: set[Path] = set()
    for folder in dict.fromkeys(script.folder for script in scripts):
        files = [path for path in folder.rglob("*") if path.is_file()]
        pending = {script.path for script in scripts if script.folder == folder}
        pending |= {path for path in files if path.suffix in (*SUFFIXES, ".bash", ".inc")}
        arguments: set[bytes] = set()
        while pending:
            path = pending.pop()
            text = _corrected(path, folder, environment)
            path.write_bytes(text)
            corrected.add(path)
            for argument in set(_SOURCED.findall(text)) - arguments:
                arguments.add(argument)
                pending |= _sourced_files(argument, files) - corrected
    return corrected


def _sourced_files(argument: bytes, files: Sequence[Path]) -> set[Path]:
    """Returns the files that an argument names. A variable in place of the name can stand for any `.env` file."""
    words = {os.fsdecode(word) for word in _PATH_SEPARATOR.split(argument)}
    named = {file for file in files if file.name in words}
    _, _, file_name = argument.rpartition(b"/")
    if named or b"$" not in file_name:
        return named
    return {file for file in files if file.name.endswith(".env")}


def find_localstack_port(
    scripts: Sequence[InitScript], corrected: set[Path], variables: Mapping[str, str]
) -> str | None:
    """Returns the name of a variable or a copied file that has the number of LocalStack's port, as in PORT=4566."""
    for name, value in variables.items():
        if _LOCALSTACK_NUMBER.search(os.fsencode(value)):
            return f"the variable {name}"
    for folder in dict.fromkeys(script.folder for script in scripts):
        for path in sorted(folder.rglob("*")):
            if path.is_file() and path.stat().st_size:
                pattern = _LOCALSTACK_NUMBER if path in corrected else _LOCALSTACK_ADDRESS
                with path.open("rb") as file, mmap(file.fileno(), 0, access=ACCESS_READ) as content:
                    if pattern.search(content) is not None:
                        return f"the file {path.relative_to(folder)}"
    return None


def _corrected(file: Path, folder: Path, environment: Mapping[str, str]) -> bytes:
    """Returns a file with its encoding, line endings, container paths and URLs corrected. No path may need quotes."""
    try:
        text = to_utf8(file.read_bytes(), str(file))
    except ValueError as error:
        raise OperatorError(str(error)) from error
    text = text.replace(b"\r\n", b"\n")
    if endpoint := environment.get("AWS_ENDPOINT_URL"):
        text = _with_endpoint(_OLD_HEALTH_PATH.sub(b"/_localstack/health", text), endpoint)
    text = _ROOT_HOME.sub(lambda _: os.fsencode(environment["HOME"]), text)
    return _MOUNTED_PATH.sub(lambda _: bytes(folder), text)


def script_command(script: InitScript, environment: Mapping[str, str]) -> list[str]:
    """Writes a script's corrected copy, and returns the command that runs it without an execute bit or shebang line."""
    path = script.path
    text = _corrected(script.original, script.folder, environment)
    path.parent.mkdir(parents=True, exist_ok=True)  # An earlier script may have removed it.
    path.write_bytes(text)
    search_path = environment.get("PATH", os.defpath)
    if path.suffix == ".py":
        return [_find_python(environment), "-c", _RUN_PYTHON, str(path)]
    first_line, _, _ = text.partition(b"\n")
    shebang = os.fsdecode(first_line.removeprefix(b"#!")).split() if first_line.startswith(b"#!") else []
    if not shebang:
        return [shutil.which("bash", path=search_path) or "/bin/sh", str(path)]
    interpreter, *arguments = shebang
    if not Path(interpreter).exists():  # The path is the container's, so the name is looked up on PATH.
        interpreter = Path(interpreter).name
    return [interpreter, *arguments, str(path)]


def _with_endpoint(text: bytes, endpoint: str) -> bytes:
    """Replaces LocalStack's URLs, except those that already lead to `endpoint`."""
    url = endpoint.encode()

    def replace_url(match: re.Match[bytes]) -> bytes:
        is_endpoint = match[0].replace(b"localhost", b"127.0.0.1") == url
        return match[0] if is_endpoint else url

    text = _LOCALSTACK_URL.sub(replace_url, text)
    port = urlsplit(endpoint).port or 0
    return _LOCALSTACK_PORT.sub(b":%d" % port, text)


def _find_python(environment: Mapping[str, str]) -> str:
    """Returns the project's Python, unless only Orrery's has boto3."""
    candidates = [shutil.which("python3", path=environment.get("PATH")) or sys.executable, sys.executable]
    probe = "import importlib.util, sys; sys.exit(importlib.util.find_spec('boto3') is None)"
    for python in candidates:
        result = subprocess.run([python, "-c", probe], env=environment, capture_output=True, check=False)
        if result.returncode == 0:
            return python
    return candidates[0]
