"""`orrery init` names the manual's recipes for the project's test runners."""

import re
from pathlib import Path

import pytest

from orrery.init.recipes import RECIPES
from orrery.main import main
from tests.documented_commands import ROOT


@pytest.mark.parametrize(
    ("files", "names"),
    [
        ({}, []),
        ({"pyproject.toml": b"[tool.ruff]", "go.mod/README": b""}, []),
        ({"requirements-dev.txt": b"\xff pytest"}, ["pytest"]),
        ({"package.json": b"{}", ".github/workflows/ci.yaml": b""}, ["Node.js", "GitHub Actions"]),
        ({"go.mod": b"module shop"}, ["go test"]),
        ({"pom.xml": b"<project/>"}, ["JUnit"]),
        ({"build.gradle.kts": b'id("org.springframework.boot")'}, ["JUnit", "Spring Boot"]),
    ],
)
def test_init_names_the_recipes_that_fit(files, names, capsys):
    for name, content in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(content)
    assert main(["init"]) == 0
    output = capsys.readouterr().out
    assert re.findall(r"^  (.*): docs/", output, re.MULTILINE) == names
    assert ("recipes for" in output) == bool(names)


@pytest.mark.parametrize("recipe", RECIPES, ids=lambda recipe: recipe.name)
def test_the_manual_has_each_recipe(recipe):
    page, _, anchor = recipe.page.partition("#")
    text = (ROOT / page).read_text()
    anchors = [heading.lower().replace(" ", "-") for heading in re.findall(r"^## (.*)", text, re.MULTILINE)]
    assert anchor in ["", *anchors]
