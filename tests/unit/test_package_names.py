"""Nothing installs Orrery's packages by name: `orrery` and `orrery-client` on PyPI belong to other projects."""

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from cluster.version import VERSION
from tools.references import project_files

ROOT = Path(__file__).parents[2]
INSTALL_BY_NAME = re.compile(
    r"""\b(?:install|uv add|poetry add|uvx|pipx run)(?: -[\w-]+)* ["']?(?:pytest-)?orrery(?:[-_]client)?(?![\w/.-])"""
)


@pytest.mark.parametrize("folder", [".", "clients/python", "clients/pytest"])
def test_packages_have_one_version_and_do_not_require_each_other(folder):
    project = tomllib.loads((ROOT / folder / "pyproject.toml").read_text())["project"]
    assert project["version"] == VERSION
    for requirements in (project["dependencies"], *project.get("optional-dependencies", {}).values()):
        assert [each for each in requirements if "orrery" in Requirement(each).name] == []


@pytest.mark.slow
def test_no_page_or_message_installs_by_name():
    files = [file for file in project_files(ROOT) if file.suffix in (".md", ".py", ".js", ".yml", ".toml", ".txt")]
    assert [str(file) for file in files if INSTALL_BY_NAME.search((ROOT / file).read_text(errors="replace"))] == []
