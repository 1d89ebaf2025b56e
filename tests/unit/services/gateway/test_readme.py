"""Tests that the examples in the gateway's README are valid."""

import re
from pathlib import Path

import pytest

from services.gateway.route_files import load_routes
from services.gateway.routing.warnings import route_warnings

README = Path(__file__).parents[4] / "services/gateway/README.md"
BLOCKS = re.findall(r"(?m)(?:^(?:    .*)?\n)+", README.read_text(encoding="utf-8"))
EXAMPLES = [re.sub(r"(?m)^    ", "", block) for block in BLOCKS if re.search(r"(?m)^    (\[|\w+ = )", block)]


def complete_example(example: str) -> str:
    """Completes an example with the upstreams and the route that it omits."""
    example = re.sub(r"(?m)^curl .*$", "", example)
    if "[[routes]]" not in example:
        route = '[[routes]]\npath = "/*"\nupstream = "shop"\n'
        example = example + route if "[upstreams" in example else route + example
    named = {*re.findall(r'upstream = "([\w-]+)"', example), *re.findall(r"shares = \{([\w-]+)", example)}
    missing = [name for name in sorted(named) if f"[upstreams.{name}]" not in example]
    return example + "".join(f'\n[upstreams.{name}]\nservice = "{name}"\n' for name in missing)


def test_there_are_examples() -> None:
    assert len(EXAMPLES) >= 6
    assert "[upstreams.shop]" in EXAMPLES[0]
    assert complete_example(EXAMPLES[0]).startswith(EXAMPLES[0])  # The first example is self-contained.


@pytest.mark.parametrize("example", EXAMPLES)
def test_example_loads_without_warnings(example: str) -> None:
    text = complete_example(example)
    found = load_routes(text, "README.md")
    assert found.file.routes
    assert all(isinstance(each.fault, FileNotFoundError | None) for each in found.files.values())
    assert route_warnings(found.file, text, "README.md") == []
