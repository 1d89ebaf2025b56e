import json
import random

from structures import json_depth
from structures.json_depth import exceeds_depth


def random_value(rng, levels):
    """Returns a value and its depth."""
    text = "".join(rng.choices('[]{}"\\a', k=rng.randrange(6)))
    if not levels or rng.random() < 0.3:
        return text, 0
    children = [random_value(rng, levels - 1) for _ in range(rng.randrange(4))]
    values = [value for value, _ in children]
    value = values if rng.random() < 0.5 else {f"{at}{text}": each for at, each in enumerate(values)}
    return value, 1 + max((depth for _, depth in children), default=0)


def test_the_limit_is_exact_across_slices(monkeypatch):
    monkeypatch.setattr(json_depth, "_SLICE_BYTES", 7)
    rng = random.Random(1)
    for _ in range(2000):
        value, depth = random_value(rng, 6)
        data = json.dumps([value]).encode()
        assert (exceeds_depth(data, depth), exceeds_depth(data, depth + 1)) == (True, False), data
        assert not exceeds_depth(data[: rng.randrange(len(data))], depth + 1)


def test_a_replaced_value_counts():
    assert exceeds_depth(b'{"a": [[[]]], "a": 1}', 3)
