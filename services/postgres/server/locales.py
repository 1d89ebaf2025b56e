"""Compiles the locales that a server needs and the machine lacks, from glibc's sources, for the server's LOCPATH."""

import locale
import logging
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

from cluster.external.directory import DATA, INITIAL_DATA, read_server_file
from cluster.external.initial_cache import cache_directory
from services.postgres.server.parameters import INITDB_FILE

IMAGE_LOCALE = "en_US.utf8"
"""The locale of the official PostgreSQL image."""
ICU_LOCALE = "en-US-u-ka-shifted"
"""The nearest locale of ICU. Like glibc's, it ignores punctuation and spaces at first."""
SOURCES_LIST = Path("/usr/share/i18n/SUPPORTED")
"""The name and the character map of each locale whose source is installed."""
SCANNED_BYTES_MAX = 1 << 20
_NAME = re.compile(r"[a-z]{2,3}_[A-Z]{2}(?:\.[A-Za-z0-9-]+)?(?:@[a-z]+)?")
_LOCALE_OPTION = re.compile(r"-E|--(encoding|locale|no-locale|lc-collate|lc-ctype|icu-|builtin-)")
_LIST_LOCALES = '#!/bin/sh\ncommand -p locale "$@"\n[ "$1" != -a ] || printf "%s\\n" {names}\n'
"""A replacement of the program `locale`, which ignores LOCPATH. initdb creates a collation for each listed name."""

_log = logging.getLogger(__name__)


def default_locale() -> str:
    """Returns the locale of the official image, or the nearest one that a server on this machine can have."""
    if _is_installed("en_US.UTF-8"):  # macOS accepts only this spelling.
        return "en_US.UTF-8"
    return next(filter(is_available, (IMAGE_LOCALE, "C.UTF-8")), "C")


def icu_fallback(major: int, initdb_options: Iterable[str]) -> str:
    """Returns the statement that makes a new cluster sort with ICU if its default locale sorts by code point.

    With initdb's own option, template0 would use ICU too, and a database created from it would ignore `LC_COLLATE 'C'`.
    The result is empty if PostgreSQL is too old, or if the options select a locale or an encoding.
    """
    if major < 15 or any(map(_LOCALE_OPTION.match, initdb_options)):
        return ""
    column = "datlocale" if major >= 17 else "daticulocale"
    return (
        f"UPDATE pg_database SET datlocprovider = 'i', {column} = '{ICU_LOCALE}', datcollversion = collversion "  # noqa: S608
        "FROM pg_collation WHERE collname = 'en-US-x-icu' AND datname <> 'template0' AND 'B' < 'a'\n"
    )


def is_available(name: str) -> bool:
    """Returns whether a locale is installed or can be compiled."""
    return _is_installed(name) or _normalize(name) in _sources()


def required_locales(node_dir: Path, settings: Iterable[str]) -> set[str]:
    """Returns the image's locale, and those that the settings or a node's data name.

    A server cannot open a database without its locale, so this searches the files of the shared catalogs for names.
    """
    texts = [IMAGE_LOCALE, *settings]
    for data in (node_dir / DATA, node_dir / INITIAL_DATA):
        files = (*data.glob("global/[0-9]*"), data / INITDB_FILE, data / "postgresql.auto.conf")
        texts += [read_server_file(file, SCANNED_BYTES_MAX).decode("latin-1") for file in files]
    return {name for text in texts for name in _NAME.findall(text)}


def provide_locales(names: Iterable[str], directory: Path) -> bool:
    """Fills `directory` with those locales that are not installed. Returns whether it has any. Raises OSError."""
    missing = set()
    for name in names:
        if not is_available(name):
            _log.warning("this machine lacks a locale; install it, or the package `locales`", extra={"locale": name})
        elif not _is_installed(name):
            missing.add(_normalize(name))
    if not missing:
        return False
    if "LOCPATH" not in os.environ:  # With LOCPATH, glibc ignores the archive of installed locales.
        missing |= _sources().keys() & _run_localedef("--list-archive").split()
    for name in missing:
        shutil.rmtree(directory / name, ignore_errors=True)
        _copy_or_compile(name, directory / name)
    (directory / "locale").write_text(_LIST_LOCALES.format(names=" ".join(sorted(missing))))
    (directory / "locale").chmod(0o755)
    directory.chmod(0o755)
    return True


def _is_installed(name: str) -> bool:
    previous = locale.setlocale(locale.LC_COLLATE)
    try:
        locale.setlocale(locale.LC_COLLATE, name)
    except (locale.Error, ValueError):
        return False
    locale.setlocale(locale.LC_COLLATE, previous)
    return True


def _normalize(name: str) -> str:
    """Returns the name under which glibc finds any spelling of a locale, such as en_US.utf8 for en_US.UTF-8."""
    return re.sub(r"\.[^@]+", lambda codeset: codeset[0].lower().replace("-", ""), name)


@cache
def _sources() -> dict[str, tuple[str, str]]:
    """Returns the source and the character map of each locale that can be compiled, by its normalized name."""
    if not SOURCES_LIST.exists() or not shutil.which("localedef"):
        return {}
    sources = {}
    for line in SOURCES_LIST.read_text(encoding="utf-8").splitlines():
        if match := re.fullmatch(r"((\w+)(?:\.[\w-]+)?(@\w+)?) ([\w-]+) *", line):
            name, language, modifier, charmap = match.groups("")
            for spelling in (name, f"{language}.{charmap}{modifier}"):
                sources[_normalize(spelling)] = language + modifier, charmap
    return sources


def _copy_or_compile(name: str, target: Path) -> None:
    """Creates a locale's directory. It is a copy, because the cache may be deleted while the server runs."""
    cached = cache_directory("postgres", f"locales-{os.confstr('CS_GNU_LIBC_VERSION')}".replace(" ", "-"))
    if cached is not None and (cached / name).exists():
        shutil.copytree(cached / name, target)
        return
    source, charmap = _sources()[name]
    _run_localedef("--no-archive", f"--inputfile={source}", f"--charmap={charmap}", str(target))
    if cached is not None:
        # The disk may be full, or another node may have stored the locale first.
        with suppress(OSError), tempfile.TemporaryDirectory(dir=cached) as scratch:
            copy = shutil.copytree(target, Path(scratch, name), copy_function=_copy_durably)
            copy.rename(cached / name)


def _copy_durably(source: str, target: str) -> None:
    with Path(shutil.copy(source, target)).open("rb") as file:
        os.fsync(file.fileno())


def _run_localedef(*arguments: str) -> str:
    done = subprocess.run(["localedef", *arguments], capture_output=True, text=True, umask=0o022, check=False)
    if done.returncode > 1:  # Code 1 reports warnings, or that there is no archive.
        raise OSError(f"localedef {' '.join(arguments)} failed: {done.stderr.strip()}")
    return done.stdout
