"""Tests path templates against a model that tries every template."""

import random
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.http import PathTemplates

TEMPLATES = st.tuples(st.lists(st.sampled_from(["a", "ab", "", "%", "{}"]), max_size=3), st.booleans())
PATHS = st.lists(st.sampled_from(["a", "ab", "abc", "", "%", "a/b", "%2F", "é"]), min_size=1, max_size=4)


def model_match(template: list[str], path: list[str]) -> tuple[list[int], dict[str, str]] | None:
    """Returns the template's rank, which is lowest for the most specific one, and its parameters."""
    rank = []
    parameters = {}
    for index, (expected, segment) in enumerate(zip(template, path, strict=False)):
        if expected == "{rest...}":
            return [*rank, 2], {**parameters, "rest": "/".join(path[index:])}
        if expected.startswith("{") and segment:
            parameters[expected[1:-1]] = segment
        elif expected != segment:
            return None
        rank.append(int(expected.startswith("{")))
    return (rank, parameters) if len(template) == len(path) else None


@given(st.lists(TEMPLATES, max_size=20), st.lists(PATHS, min_size=5, max_size=20))
def test_the_most_specific_template_wins(shapes: list[tuple[list[str], bool]], paths: list[list[str]]) -> None:
    templates: dict[str, list[str]] = {}
    for segments, has_rest in shapes:
        named = [f"{{p{index}}}" if each == "{}" else each for index, each in enumerate(segments)]
        named += ["{rest...}"] if has_rest else []
        templates["/" + "/".join(named)] = named or [""]
    routes: PathTemplates[str] = PathTemplates()
    for template in templates:
        routes.add("GET", template, template)
    for path in paths:
        matches = [(found, text) for text, each in templates.items() if (found := model_match(each, path))]
        best = min(matches, key=lambda match: match[0][0], default=None)
        expected = ({"GET": best[1]}, best[0][1]) if best else None
        assert routes.match("/" + "/".join(quote(each, safe="") for each in path)) == expected


@pytest.mark.parametrize(
    ("method", "template", "message"),
    [
        ("GET", "/a/{x}", "has a handler"),
        ("PUT", "/a/{y}", "conflicts with /a/{x}"),
        ("GET", "a", "start with a slash"),
        ("GET", "/a{x}", "whole segment"),
        ("GET", "/{x}.json", "whole segment"),
        ("GET", "/{}", "whole segment"),
        ("GET", "/{x}/{x}", "repeats"),
        ("GET", "/{x...}/", "last segment"),
        ("GET", "/{x...}/{y...}", "last segment"),
    ],
)
def test_conflicting_and_malformed_templates_are_rejected(method: str, template: str, message: str) -> None:
    routes = PathTemplates()
    routes.add("GET", "/a/{x}", None)
    with pytest.raises(ValueError, match=message):
        routes.add(method, template, None)


def test_fuzzed_templates_and_paths() -> None:
    source = random.Random(1)
    pieces = ["/", "/", "/", "a", "{x}", "{y}", "{z...}", "{", "}", "%", "%2F", "%ff", "\n", "."]
    routes: PathTemplates[str] = PathTemplates()
    for _ in range(5000):
        text = "".join(source.choices(pieces, k=source.randrange(7)))
        routes.match(text)
        try:
            routes.add("GET", text, text)
        except ValueError:
            continue
        assert routes.match(quote(text)) is not None
