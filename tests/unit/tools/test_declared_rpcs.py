"""Tests that `proto/` declares the RPCs that are registered without generated code."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
REGISTRATION = re.compile(r'^SERVICE = "([\w.]+)"\nMETHOD = "(\w+)"', re.MULTILINE)


def declared_methods() -> set[tuple[str, str]]:
    methods = set()
    for path in (ROOT / "proto").rglob("*.proto"):
        text = path.read_text()
        (package,) = re.findall(r"^package ([\w.]+);", text, re.MULTILINE)
        for service, body in re.findall(r"^service (\w+) \{(.*?)^\}", text, re.MULTILINE | re.DOTALL):
            methods |= {(f"{package}.{service}", name) for name in re.findall(r"rpc (\w+)", body)}
    return methods


def test_manually_registered_methods_are_declared() -> None:
    sources = [path.read_text() for layer in ("cluster", "services") for path in (ROOT / layer).rglob("*.py")]
    registered = {method for source in sources for method in REGISTRATION.findall(source)}
    assert ("orrery.objects.v1.Readers", "Reading") in registered
    assert registered <= declared_methods()
