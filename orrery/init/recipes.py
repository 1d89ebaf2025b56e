"""Selects the pages of the manual that fit a project's test runners."""

from dataclasses import dataclass
from pathlib import Path

_JAVA_BUILDS = ("pom.xml", "build.gradle", "build.gradle.kts")


@dataclass(frozen=True)
class Recipe:
    """A page of the manual. It fits a project in which one of the `files` contains `text`."""

    name: str
    page: str
    files: tuple[str, ...]
    text: bytes = b""


RECIPES = (
    Recipe("pytest", "docs/testing.md", ("pyproject.toml", "setup.cfg", "*.ini", "requirements*.txt"), b"pytest"),
    Recipe("Node.js", "docs/recipes.md#vitest-and-jest", ("package.json",)),
    Recipe("go test", "docs/recipes.md#go-test", ("go.mod",)),
    Recipe("JUnit", "docs/recipes.md#junit", _JAVA_BUILDS),
    Recipe("Spring Boot", "docs/recipes.md#spring-boot", _JAVA_BUILDS, b"springframework.boot"),
    Recipe("GitHub Actions", "docs/recipes.md#github-actions", (".github/workflows/*.y*ml",)),
)


def recipe_lines(folder: Path) -> list[str]:
    """Returns the lines that name the recipes for the project in `folder`, or none if no recipe fits."""
    lines = [f"  {recipe.name}: {recipe.page}" for recipe in RECIPES if _fits(recipe, folder)]
    return ["Orrery's manual has recipes for this project's tests:", *lines] if lines else []


def _fits(recipe: Recipe, folder: Path) -> bool:
    paths = (path for pattern in recipe.files for path in folder.glob(pattern))
    return any(_contains(path, recipe.text) for path in paths)


def _contains(path: Path, text: bytes) -> bool:
    try:
        return path.is_file() and text in path.read_bytes()
    except OSError:
        return False
