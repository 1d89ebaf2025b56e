"""Runs the `docker` command. All functions raise OperatorError."""

import shutil
import subprocess

from plugin.errors import OperatorError


def docker_program() -> str:
    """Returns the path of the command."""
    program = shutil.which("docker")
    if program is None:
        raise OperatorError("this command needs Docker, but `docker` is not on PATH", code=2)
    return program


def run_docker(*arguments: str, in_new_session: bool = False) -> None:
    """Runs a command whose output goes to the user."""
    command = [docker_program(), *arguments]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, start_new_session=in_new_session, check=False)
    if done.returncode:
        raise OperatorError(f"`docker {arguments[0]}` exited with code {done.returncode}", code=2)


def read_docker(*arguments: str) -> str:
    """Runs a command, and returns its standard output."""
    command = [docker_program(), *arguments]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", check=False)
    if done.returncode:
        raise OperatorError(f"`docker {arguments[0]}` failed:\n{done.stderr.strip()}", code=2)
    return done.stdout
