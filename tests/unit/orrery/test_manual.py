"""The glossary and the decision index are complete and current, and the commands and make targets in the docs exist."""

import argparse
import re
from pathlib import Path

import pytest

from orrery.main import command_parser
from tests.documented_commands import check_commands, check_inline_commands, manual_pages, missing_make_targets

ROOT = Path(__file__).resolve().parents[3]
PAGES = manual_pages(ROOT)
GLOSSARY = ROOT / "docs/glossary.md"
DECISIONS = ROOT / "docs/decisions"


@pytest.fixture(scope="module")
def root_parser() -> argparse.ArgumentParser:
    return command_parser()


def test_glossary_is_sorted_and_terms_are_used() -> None:
    words = re.findall(r"^\| ([^|]+?)(?: \([^)]+\))? \|", GLOSSARY.read_text(), re.MULTILINE)[1:]
    assert words == sorted(words, key=str.casefold)
    text = " ".join(
        " ".join(page.read_text() for page in PAGES if page != GLOSSARY).replace("`", "").casefold().split()
    )
    assert [word for word in words if word.casefold() not in text] == []


def test_the_index_has_each_decision_under_its_title() -> None:
    pages = sorted(DECISIONS.glob("[0-9]*.md"))
    titles = [re.sub(r"^# \d+[.:] ", "", page.read_text().partition("\n")[0]) for page in pages]
    index = (DECISIONS / "README.md").read_text()
    rows = re.findall(r"^\| \[(\d+)\]\((.+?)\) \| \**(.+?)\** \|", index, re.MULTILINE)
    assert sorted(rows) == [(page.name[:4], page.name, title) for page, title in zip(pages, titles, strict=True)]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_documented_commands_parse(page: Path, root_parser: argparse.ArgumentParser) -> None:
    check_commands(page, root_parser)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_inline_commands_name_existing_subcommands_and_options(
    page: Path, root_parser: argparse.ArgumentParser
) -> None:
    check_inline_commands(page, root_parser)


def test_documented_make_targets_exist() -> None:
    assert missing_make_targets([*PAGES, *DECISIONS.glob("*.md")]) == set()
