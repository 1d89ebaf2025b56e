"""Fixtures that build the shared npm and Maven projects. Each AWS API has a `*_suite.py`, which only
`make aws-sdk-tests` collects, and one program per language in `js/` and `java/`. `spring/` is a separate Maven project.
"""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_DIR, build_or_skip

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def javascript() -> Callable[[str], list[str]]:
    """A function that returns the command of a program in `js/`."""
    folder = BUILD_DIR / "aws-sdks-js"
    shutil.copytree(HERE / "js", folder, dirs_exist_ok=True)
    build_or_skip("npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", folder=folder)
    return lambda program: ["node", str(folder / program)]


@pytest.fixture(scope="session")
def java() -> Callable[[str], list[str]]:
    """A function that returns the command of a single-file program in `java/`."""
    libraries = BUILD_DIR / "aws-sdks-java"
    project = HERE / "java"
    if not libraries.exists() or libraries.stat().st_mtime < (project / "pom.xml").stat().st_mtime:
        shutil.rmtree(libraries, ignore_errors=True)
        build_or_skip(
            "mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={libraries}", folder=project
        )
    return lambda program: ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{libraries}/*", str(project / program)]
