"""Checks the stored keys of a property graph, independently of the library's readers."""

import json
from urllib.parse import unquote


def check_graph(records, name):
    """Asserts the invariants of one revision's records. Returns the number of removals that are not finished."""
    kinds = {kind: {} for kind in ("node", "out", "in", "label", "index", "meta", "guard")}
    for record in records:
        kind, *parts = record.key.removeprefix(f"graphs/{name}/").split("/")
        kinds[kind][*map(unquote, parts)] = json.loads(record.value or "{}")
    nodes = {key: value for (key,), value in kinds["node"].items()}
    indexes = kinds["meta"].pop(("indexes",), {})
    removed = {key for _, key in kinds["meta"]}
    assert not removed & nodes.keys()
    assert kinds["out"] == {key[::-1]: value for key, value in kinds["in"].items()}
    assert {end for source, _, target in kinds["out"] for end in (source, target)} <= removed | nodes.keys()
    assert kinds["label"].keys() == {(value["label"], key) for key, value in nodes.items()}
    entries = {(own, str(value), key) for key in nodes for own, value in nodes[key]["properties"].items()}
    assert kinds["index"].keys() <= {each for each in entries if each[0] in indexes}
    assert kinds["index"].keys() >= {each for each in entries if indexes.get(each[0], {}).get("is_ready")}
    return len(removed)
