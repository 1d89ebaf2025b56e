"""The validation and evaluation of filter policies."""

import json
import re
import tracemalloc
from fnmatch import fnmatchcase
from random import Random

import pytest

from services.notifications.sns.filter_documents import attribute_document, body_document
from services.notifications.sns.filter_policy import FilterPolicy
from services.notifications.sns.settings import parse_object


def matches(policy, body):
    return FilterPolicy(json.dumps(policy), "MessageBody").matches(body_document(json.dumps(body)))


@pytest.mark.parametrize(
    ("pattern", "accepted", "rejected"),
    [
        ("a", ["a", ["b", ["a"]]], ["A", [], {"a": "a"}]),
        (1, [1, 1.0], ["1", True]),
        (False, [False], [0, None, "false"]),
        (None, [None], ["", []]),
        ({"anything-but": ["a", 1]}, ["b", True, ["a", "b"]], ["a", ["a", 1], []]),
        ({"anything-but": {"equals-ignore-case": ["a", "B"]}}, ["c", 1], ["A", "b"]),
        ({"equals-ignore-case": "Éa"}, ["éA"], ["ea", 1]),
        ({"wildcard": r"a\**\\"}, ["a*\\", "a*b\\"], ["ab\\", "a*"]),
        ({"cidr": "10.0.0.9/24"}, ["10.0.0.0", "10.0.0.255"], ["10.0.1.0", "10.0.0.256", "::10.0.0.1", 167772161]),
        ({"cidr": "2001:db8::/32"}, ["2001:0DB8:0:0:0:0:0:1", "2001:db8::1.2.3.4"], ["2001:db9::"]),
        ({"numeric": ["=", 1.5]}, [1.5], [1, "1.5"]),
        ({"numeric": ["<", 1]}, [0], [1, False]),
        ({"numeric": [">", 0, "<=", 5]}, [5, [9, 0.1]], [0, [-1, 6], 10**30]),
        ({"numeric": [">=", 0, "<", 5]}, [0], [5]),
        ({"exists": True}, ["a", 0], [[], {"b": 1}]),
        ({"exists": False}, [[], {"b": 1}], ["a"]),
    ],
)
def test_operators(pattern, accepted, rejected):
    assert [value for value in accepted + rejected if matches({"k": [pattern]}, {"k": value})] == accepted


def test_string_operators_agree_with_a_model():
    random = Random(1)
    models = {"prefix": str.startswith, "suffix": str.endswith, "wildcard": fnmatchcase}

    def word(length_min=0):
        return "".join(random.choices("ab", k=random.randint(length_min, 3)))

    for _ in range(3000):
        operator = random.choice(list(models))
        inner = [word(1) for _ in range(random.randrange(3))]
        operand = random.choice([word(), "*".join([word(), *inner, word()])]) if operator == "wildcard" else word()
        values = [random.choice([word() + word(), word(), 1]) for _ in range(random.randrange(4))]
        results = [isinstance(each, str) and models[operator](each, operand) for each in values]
        assert matches({"k": [{operator: operand}]}, {"k": values}) == any(results)
        assert matches({"k": [{"anything-but": {operator: operand}}]}, {"k": values}) == (not all(results))


def test_nested_keys_dotted_keys_and_alternatives():
    policy = {"a": {"b.c": [1], "$or": [{"d": [2]}, {"e": [3]}]}}
    assert matches(policy, {"a": [[{"b": {"c": 1}, "d": 2}]]})
    assert matches(policy, {"a.b": {"c": 1}, "a.e": 3})
    assert not matches(policy, {"a": {"b.c": 1}, "d": 2})
    assert not matches(policy, {"a": {"d": 2, "e": 3}})


def test_attributes_are_matched_by_their_type():
    attributes = {
        "s": ("String", "1"),
        "n": ("Number.x", "1e2"),
        "a": ("String.Array", '["x",2]'),
        "b": ("Binary", b"x"),
    }
    policy = '{"s": ["1"], "n": [100], "a": [{"numeric": [">", 1]}], "b": [{"exists": false}]}'
    assert FilterPolicy(policy, "MessageAttributes").matches(attribute_document(attributes))
    assert not FilterPolicy('{"s": [1]}', "MessageAttributes").matches(attribute_document(attributes))
    assert not FilterPolicy('{"b": [{"exists": false}]}', "MessageAttributes").matches(attribute_document({}))


@pytest.mark.parametrize("body", ["text", "[{}]", '{"a":' * 100_000, '{"a":NaN}'], ids=range(4))
def test_only_the_empty_policy_matches_a_body_that_is_no_json_object(body):
    assert FilterPolicy("{}", "MessageBody").matches(body_document(body))
    assert not FilterPolicy('{"b": [{"exists": false}]}', "MessageBody").matches(body_document(body))


def test_wildcards_equal_regular_expressions():
    rng = Random(1)
    for _ in range(3000):
        first, last, *texts = ("".join(rng.choices("ab", k=rng.randrange(size))) for size in (3, 3, 8, 8))
        parts = [first, *("".join(rng.choices("ab", k=rng.randint(1, 2))) for _ in range(rng.randrange(3))), last]
        found = [re.fullmatch(".*".join(parts), each) for each in texts]
        wildcard = {"wildcard": "*".join(parts)}
        assert matches({"k": [wildcard]}, {"k": texts}) == any(found), (parts, texts)
        assert matches({"k": [{"anything-but": wildcard}]}, {"k": texts}) != all(found), (parts, texts)


def test_long_wildcard_patterns_do_not_backtrack():
    assert not matches({"k": [{"wildcard": f"*a*{'a' * 100_000}b*"}]}, {"k": "a" * 250_000})


@pytest.mark.parametrize(
    ("policy", "message"),
    [
        ([], "failed to parse JSON"),
        ({key: [1] for key in "abcdef"}, "more than 5 keys"),
        ({"a": ["x" * 2**18]}, "larger than"),
        ({"a": {"b": [1] * 76}}, "too complex"),
        ({"a": [1, 2], "$or": [{"b": [1] * 38}, {"c": [1] * 38}]}, "too complex"),
        (json.loads('{"a":' * 200 + "[1]" + "}" * 200), "too complex"),
        ({"a": [{"wildcard": "a*"}] * 11}, "exceed 100 points"),
        ({"a": [{"wildcard": "*a*a*a*"}]}, "more than 3 wildcards"),
        ({"a": [{"wildcard": "**"}]}, "Consecutive"),
        ({"a": [{"numeric": [">", 2, "<", 1]}]}, "Bottom must be less than top"),
        ({"a": [{"cidr": "10.0.0.0/33"}]}, "at most 32"),
        ({"a": "b"}, '"a" must be an object or an array'),
    ],
)
def test_invalid_policies_are_rejected(policy, message):
    with pytest.raises(ValueError, match=f"^Invalid parameter: FilterPolicy: .*{message}"):
        FilterPolicy(json.dumps(policy), "MessageBody")


def test_random_policies_are_rejected_or_evaluated():
    random = Random(2)
    keys = ["a", "a", "$or", "anything-but", "prefix", "wildcard", "cidr", "numeric", "exists", "equals-ignore-case"]

    def value(depth):
        if not depth or random.random() < 0.3:
            return random.choice([None, True, 1, -2.5, 10**40, "", "a*", "\\", "<", ">=", "::/0", "::1", [">", 0]])
        children = [value(depth - 1) for _ in range(random.choice([0, 1, 1, 1, 2]))]
        return children if random.random() < 0.4 else {random.choice(keys): child for child in children}

    outcomes = set()
    for _ in range(5000):
        try:
            outcomes.add(matches({random.choice(keys): [value(3)]}, {"a": value(3)}))
        except ValueError as error:
            outcomes.add(str(error)[:17])
    assert outcomes == {True, False, "Invalid parameter"}


def test_a_long_key_is_not_stored_for_each_of_its_children():
    key = "😀" + "k" * 1000
    body = json.dumps({key: [{str(number): number} for number in range(2000)]})
    tracemalloc.start()
    try:
        assert FilterPolicy(json.dumps({key: {"7": [7]}}), "MessageBody").matches(body_document(body))
        assert tracemalloc.get_traced_memory()[1] < 60 * len(body)
    finally:
        tracemalloc.stop()


def test_the_nesting_limit_does_not_depend_on_the_stack():
    def policy(depth):
        return f'{{"a": {"[" * (depth - 1)}{"]" * (depth - 1)}, "a": ["x"]}}'

    assert FilterPolicy(policy(400), "MessageBody").matches(body_document('{"a": "x"}'))
    with pytest.raises(ValueError, match="too complex"):
        FilterPolicy(policy(401), "MessageBody")
    with pytest.raises(ValueError, match="400 levels"):
        parse_object("RedrivePolicy", policy(401))


def test_long_integers_match():
    numbers = [each * (2**61 - 1) for each in range(5, 1000)]
    document = body_document(json.dumps({"a": [*numbers, 10**400]}))
    assert FilterPolicy(json.dumps({"a": [numbers[7]]}), "MessageBody").matches(document)


@pytest.mark.parametrize(
    "text", ["-4962768465676381896", "+9007199254740993", "12345678901234567890", str(-(2**63) - 1)]
)
def test_a_large_integer_equals_itself_in_every_operator(text):
    number = int(text)
    documents = attribute_document({"a": ("Number", text)}), body_document(json.dumps({"a": number}))
    equal = [number, *({"numeric": [operator, number]} for operator in ("=", "<=", ">="))]
    equal.append({"numeric": [">=", number, "<=", number + 1]})
    other = [{"anything-but": number}, {"numeric": ["<", number]}, {"numeric": [">", number]}]
    for pattern in equal + other:
        policy = FilterPolicy(json.dumps({"a": [pattern]}), "MessageBody")
        assert [*map(policy.matches, documents)] == [pattern in equal] * 2, pattern


@pytest.mark.parametrize("wrap", [lambda inner: {"b": inner}, lambda inner: {"b": {"c": inner}}])
def test_a_key_may_be_absent_from_the_one_item_that_another_key_selects(wrap):
    absent = wrap([{"exists": False}])
    present = wrap(5)
    policy = {"items": {"kind": ["book"], **absent}}
    assert matches(policy, {"items": [{"kind": "book"}, {"kind": "pen", **present}]})
    assert matches(policy, {"items": [{"kind": "book", **wrap([])}, {"kind": "pen", **wrap([5, 6])}]})
    assert matches(policy, {"items": [{"kind": "book", **wrap({})}, {"kind": "pen", **present}]})
    assert not matches(policy, {"items": [{"kind": "book", **present}, {"kind": "pen", **present}]})
    assert not matches(policy, {"items": {"kind": "book", **present}})
    assert not matches({"items": absent}, {"items": [{}, present]})


def test_an_object_keeps_extreme_numbers_and_rejects_infinite_ones():
    assert parse_object("Message", '{"a": [9e307, 5e-324, 1.5, 2]}') == {"a": [9e307, 5e-324, 1.5, 2]}
    with pytest.raises(ValueError, match="failed to parse JSON"):
        parse_object("Message", '{"a": 1e999}')


@pytest.mark.parametrize("wrap", [lambda inner: {"$or": [inner, {"b": [2]}]}, lambda inner: {"a": inner, "b": [2]}])
def test_a_deeply_nested_policy_does_not_exhaust_the_stack(wrap):
    policy = {"a": [1]}
    for _ in range(190):
        policy = wrap(policy)
    with pytest.raises(ValueError, match="too complex"):
        FilterPolicy(json.dumps(policy), "MessageBody")
