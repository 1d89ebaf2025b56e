"""Prepares init files, which were written for the entry point of PostgreSQL's official image.

A directory's files run in the order of the image's locale, which ignores case and punctuation. They run from a
temporary copy, whose path replaces `/docker-entrypoint-initdb.d` in their text. A script's variables do not reach the
next script.

`psql` gets a role's password from the project file, or from a CREATE ROLE or ALTER ROLE in the files, where it must be
a literal or a variable of `[env]`. A file can set the superuser's password only to the value of `postgres.password`.
"""

import os
import re
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from json import detect_encoding
from pathlib import Path
from string import Template

from plugin.resources import Step
from runtime.real.text_file import to_utf8
from runtime.terminal import print_error
from services.postgres.server.parameters import format_password_entry

MOUNT_POINT = "/docker-entrypoint-initdb.d"
SUFFIXES = (".sh", ".sql", ".sql.gz", ".sql.xz", ".sql.zst")
PSQL_OPTIONS = ("--no-psqlrc", "--no-password", "--quiet", "--set=ON_ERROR_STOP=1")
_DECOMPRESSORS = {".gz": "gzip", ".xz": "xz", ".zst": "zstd"}
_REPORT_LINE = (
    """set -E; trap '[[ $- != *e* || -z $BASH_SOURCE ]] || echo "${BASH_SOURCE##*/}:$LINENO: failed" >&2' ERR"""
)
"""A Bash trap that prints the file and line of a command that fails under `set -e`."""
_RUN_SCRIPT = f"""set -eo pipefail; docker_process_sql() {{ psql {" ".join(PSQL_OPTIONS)} "$@"; }}
psql=(docker_process_sql); if [ -x "$0" ]; then "$0"; else . "$0"; fi"""
"""A Bash script that defines the image's SQL functions, and then executes or sources the file `$0`."""
_PORT = re.compile(rb"""((?:\s-p|PORT|(?<![a-z])port)(?:[ =]|:[-=])?["']?|(?:localhost|127\.0\.0\.1|HOST\}?):)5432\b""")
"""The default port in an option, a variable or a local address. Group 1 is the text before the number."""
_ROLE_OR_COMMENT = re.compile(
    r"(?i)(?<![^\s;])(?:--|#)(?:[ \t]|CREATE|ALTER).*|(?<!\S)/\*\s(?>[^*]|\*(?!/))*+|"
    r"\b(?:CREATE|ALTER)\s++(?:USER|ROLE)\s++((?>(?!\b(?:CREATE|ALTER)\s)[^;'])++(?>'[^'\n]*+')*+)"
)
"""A comment, or a CREATE or ALTER statement for a role. Group 1 is the statement from the role's name on."""
_PASSWORD = re.compile(r"""(?i)(?:\\?"([^"\\]++)\\?"|([\w${}]++))[^']*?\bPASSWORD\s++'((?>[^'\n]|'')++)[']""")
"""A role's name and password. The groups are the name if quoted, the name if unquoted, and the password."""


def find_passwords(script: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Returns the last password that a script's text gives each role, after substituting the shell's variables."""
    passwords = {}
    for statement in _ROLE_OR_COMMENT.findall(script):
        match = _PASSWORD.match(statement)
        if match is None:
            continue
        groups = list(match.groups(""))
        if variables:
            groups = [Template(group).safe_substitute(variables) for group in groups]
        quoted_role, unquoted_role, password = groups
        passwords[quoted_role or unquoted_role.lower()] = password.replace("''", "'")
    return passwords


def sort_key(name: str) -> tuple[str, str]:
    """Orders names as the image's locale en_US.utf8 does, which ignores case and punctuation."""
    return re.sub(r"[\W_]", "", name).casefold(), name


def list_init_files(entries: Sequence[str]) -> list[Path]:
    """Returns the listed files, and those in the listed directories in the image's order. Raises ValueError."""
    files = []
    for entry in map(Path, entries):
        try:
            entry.stat()
            names = sorted(os.listdir(entry), key=sort_key) if entry.is_dir() else []  # noqa: PTH208
        except OSError as error:
            raise ValueError(f"init: cannot read {entry}: {error.strerror}") from error
        if entry.is_dir():
            files += [entry / name for name in names if not name.startswith(".")]
        else:
            files.append(entry)
    return files


def copy_init_files(
    entries: Sequence[str], bin_dir: Path, variables: Mapping[str, str], passwords: Mapping[str, str], scratch: Path
) -> Iterator[Step]:
    """Yields a step for each script, after it has read all. Raises OSError or ValueError.

    The copy replaces MOUNT_POINT. The server must read it for `COPY FROM`, so only its random name protects it.
    `passwords` has those of the existing roles, and under `*` that of any other.
    """
    folder = Path(tempfile.mkdtemp(dir=scratch))
    files = list_init_files(entries)

    def adapt(text: bytes, file: Path) -> bytes:
        return _adapt_script(text, file, folder, variables)

    def copy(source: str | Path, target: str | Path) -> None:
        shutil.copy(source, target)
        executable_bit = Path(source).stat().st_mode & stat.S_IXUSR
        Path(target).chmod(0o644 | executable_bit)
        if Path(source).suffix in (".sh", ".sql"):
            Path(target).write_bytes(adapt(Path(source).read_bytes(), Path(source)))

    scripts = [(file, adapt(_read(file), file)) for file in files if file.name.endswith(SUFFIXES) and file.is_file()]
    for file in files:
        may_be_misnamed = file.name.lower().endswith(SUFFIXES) or not scripts
        if not file.name.endswith(SUFFIXES) and may_be_misnamed:
            print_error(f"warning: {file} does not run, because its name ends with none of {', '.join(SUFFIXES)}")
        if file.is_file():
            copy(file, folder / file.name)
        elif any(os.fsencode(file.name) in text for _, text in scripts):  # A script mentions the directory.
            shutil.copytree(file, folder / file.name, copy_function=copy, dirs_exist_ok=True)
    for file, text in scripts:
        if b"\0" in text:  # psql would silently skip the rest of such a line.
            raise ValueError(
                f"{file} is not text; save it as UTF-8, or load a binary dump with pg_restore in a .sh file"
            )
    copied_directories = [Path(path) for path, _, _ in os.walk(folder)]
    for directory in (scratch, *copied_directories):
        directory.chmod(0o711)
    (folder / ".bash_env").write_text(_REPORT_LINE)
    overrides = {
        "HOME": str(folder),
        "PSQLRC": os.devnull,
        "BASH_ENV": str(folder / ".bash_env"),
        "PATH": f"{bin_dir}:{variables.get('PATH', os.defpath)}",
        "PGDATA": f"{os.devnull}/PGDATA-is-not-available",
    }
    logins: dict[str, str] = {}
    for file, text in scripts:
        # The image trusts local connections, so a script can log in as any role without giving its password.
        logins |= find_passwords(text.decode(errors="replace"), variables if file.suffix == ".sh" else {})
        password_file = _write_password_file(folder, logins | dict(passwords))
        environment = {**variables, **overrides, "PGPASSFILE": password_file}
        has_several_passwords = len({*logins.values(), *passwords.values()}) > 1
        if has_several_passwords and not re.search(rb"\$\{?PGPASSWORD", text):
            del environment["PGPASSWORD"]  # It would override that file.
        with file.open("rb") as original:
            is_converted = not detect_encoding(original.read(4)).startswith("utf-8")
        environment["PGCLIENTENCODING"] = "UTF8" if is_converted else ""  # The default is the database's encoding.
        copy(file, folder / file.name)  # Files of several directories can have the same name.
        (folder / file.name).write_bytes(text)
        yield Step(str(file), _script_command(file, bin_dir), environment, folder)


def _adapt_script(text: bytes, file: Path, folder: Path, variables: Mapping[str, str]) -> bytes:
    """Returns a script with its encoding and line endings fixed, and the image's port and MOUNT_POINT replaced."""
    text = to_utf8(text, str(file))
    if b"\n" not in text:
        text = text.replace(b"\r", b"\n")
    if file.suffix == ".sh":
        text = re.sub(rb"\r\n?", b"\n", text)
        text = _PORT.sub(lambda match: match[1] + variables["PGPORT"].encode(), text)
    return text.replace(MOUNT_POINT.encode(), bytes(folder))


def _script_command(file: Path, bin_dir: Path) -> list[str]:
    if file.suffix == ".sh":
        return ["bash", "-c", _RUN_SCRIPT, f"./{file.name}"]
    return [str(bin_dir / "psql"), *PSQL_OPTIONS, f"--output={os.devnull}", f"--file={file.name}"]


def _write_password_file(folder: Path, passwords: Mapping[str, str]) -> str:
    roles = sorted(passwords, key=lambda role: role == "*")  # The first matching line applies.
    path = folder / ".pgpass"
    path.touch(mode=0o600)
    lines = (format_password_entry("*", "*", "*", role, passwords[role]) for role in roles)
    path.write_bytes("".join(lines).encode())
    return str(path)


def _read(file: Path) -> bytes:
    if file.suffix not in _DECOMPRESSORS:
        return file.read_bytes()
    result = subprocess.run([_DECOMPRESSORS[file.suffix], "-dc", file], capture_output=True, check=False)
    if result.returncode:
        raise ValueError(result.stderr.decode(errors="replace").strip())
    return result.stdout
