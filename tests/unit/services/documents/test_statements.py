"""PartiQL statements and request parameters are executed as written, or rejected."""

import json

import pytest

from services.documents.model.errors import RequestError
from tests.unit.services.documents.local_store import store_loop  # noqa: F401
from tests.unit.services.documents.test_document_model import CREATE, ITEM, KEY, filled_store, number

WHERE = "WHERE p = 'x' AND s = 1"
MISSING_KEY = {**KEY, "s": number(2)}


def stored_item(store, key=KEY):
    return store.call("GetItem", TableName="things", Key=key).get("Item")


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("10 -- 5\n", number(10)),
        ("10--5\r", number(10)),
        ("10 - -5", number(15)),
        ("10 /* - 5\n + it's ? */ + 1 /**/", number(11)),
        ("'--a /* b */' -- it's \"?\n", {"S": "--a /* b */"}),
    ],
)
def test_comments_are_ignored(text, value):
    store = filled_store()
    store.call("ExecuteStatement", Statement=f"-- first\nUPDATE things SET price = {text} {WHERE} -- last")
    assert stored_item(store)["price"] == value


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("-.5", {"N": "-0.5"}),
        (".5e1", number(5)),
        ("5.", number(5)),
        ("+5", number(5)),
        ("- + -5", number(5)),
        ("10 +5", number(15)),
        ("10 - +.5", {"N": "9.5"}),
        ("10-.5", {"N": "9.5"}),
        ("[+1, {'a': -.25}]", {"L": [number(1), {"M": {"a": {"N": "-0.25"}}}]}),
    ],
)
def test_numbers_may_have_signs_and_omit_the_integer_part(text, value):
    store = filled_store()
    store.call("ExecuteStatement", Statement=f"UPDATE things SET price = {text} WHERE p = 'x' AND s = +1")
    assert stored_item(store)["price"] == value


@pytest.mark.parametrize(
    "text",
    [
        *(f"UPDATE things SET v = {each} {WHERE}" for each in ("+'a'", "- -'a'", "+", "-.", "1.5.5", "a.5", "a[.5]")),
        f"DELETE FROM things {WHERE} /* AND a = 6",
        f"DELETE FROM things {WHERE} /*/",
        f"DELETE FROM things {WHERE} AND a <> MISSING",
        f"UPDATE things SET v = 'a'/**/'b' {WHERE}",
        f"UPDATE things SET v = {{'k': 1, 'k': 2}} {WHERE}",
        f"UPDATE things \u017fet v = 1 {WHERE}",
        f"EXISTS(SELECT * FROM things {WHERE})",
        *(f"DELETE FROM things {WHERE} RETURNING {each}" for each in ("ALL NEW *", "MODIFIED OLD *", "ALL OLD", "*")),
        f"DELETE FROM things {WHERE} ORDER BY s",
        *(f"DELETE FROM things {WHERE}{each}" for each in (";;", "; AND a = 6", " AND NOT IN [1]", " AND 'u' IN t")),
        *(f"DELETE FROM things {WHERE} AND {each}" for each in ("a = 5 NOT IN [1]", "a NOT NOT IN [1]", "a IS 5")),
        *(f"UPDATE things SET {each} {WHERE}" for each in ("a = set_add(a, 1)", "v = set_add(t, <<'a'>>)", "a = 1,")),
        f"SELECT * FROM things {WHERE} RETURNING ALL OLD *",
    ],
)
def test_malformed_statements_change_nothing(text):
    store = filled_store()
    with pytest.raises(RequestError) as caught:
        store.call("ExecuteStatement", Statement=text)
    assert (caught.value.code, stored_item(store)) == ("ValidationException", ITEM)


def test_exists_is_the_condition_check_of_a_transaction():
    store = filled_store()

    def insert_if(check):
        texts = (check, "INSERT INTO things VALUE {'p': 'x', 's': 2}")
        return store.call("ExecuteTransaction", TransactStatements=[{"Statement": each} for each in texts])

    for where in (f"{WHERE} AND a = 6", "WHERE p = 'y' AND s = 1"):
        with pytest.raises(RequestError, match="ConditionalCheckFailed, None"):
            insert_if(f"EXISTS(SELECT * FROM things {where})")
    for text in ("EXISTS(", f"EXISTS(SELECT * FROM things {WHERE}", f"EXISTS(DELETE FROM things {WHERE})"):
        with pytest.raises(RequestError, match="well formed"):
            insert_if(text)
    assert stored_item(store, MISSING_KEY) is None
    assert insert_if(f"EXISTS(SELECT * FROM things {WHERE} AND (a = 5 OR a = 6))") == {"Responses": []}
    assert (stored_item(store), stored_item(store, MISSING_KEY)) == (ITEM, MISSING_KEY)


@pytest.mark.parametrize(
    ("text", "returned"),
    [
        (f"UPDATE things SET a = 6 {WHERE} RETURNING ALL OLD *", ITEM),
        (f"UPDATE things SET a = 6 {WHERE} returning all new *", ITEM | {"a": number(6)}),
        (f"UPDATE things SET a = 6 REMOVE t {WHERE} RETURNING MODIFIED OLD *", {"a": number(5), "t": ITEM["t"]}),
        (f"UPDATE things SET a = 6 REMOVE t {WHERE} RETURNING MODIFIED NEW *", {"a": number(6)}),
        (f"UPDATE things SET v = 6 {WHERE} RETURNING MODIFIED OLD *", None),
        (f"DELETE FROM things {WHERE} RETURNING ALL OLD *", ITEM),
        ("DELETE FROM things WHERE p = 'x' AND s = 2 RETURNING ALL OLD *", None),
    ],
)
def test_returning_works_except_in_transactions(text, returned):
    assert filled_store().call("ExecuteStatement", Statement=text) == {"Items": [returned] if returned else []}
    (entry,) = filled_store().call("BatchExecuteStatement", Statements=[{"Statement": text}])["Responses"]
    assert entry == {"TableName": "things"} | ({"Item": returned} if returned else {})
    with pytest.raises(RequestError, match="RETURNING clause is not supported"):
        filled_store().call("ExecuteTransaction", TransactStatements=[{"Statement": text}])


@pytest.mark.parametrize("in_transaction", [False, True])
def test_the_condition_of_a_delete_applies_only_to_an_existing_item(in_transaction):
    store = filled_store()

    def delete(condition):
        request = {"Statement": f"DELETE FROM things {WHERE} AND {condition}"}
        if in_transaction:
            store.call("ExecuteTransaction", TransactStatements=[request])
        else:
            store.call("ExecuteStatement", **request)

    with pytest.raises(RequestError, match=r"[cC]onditional"):
        delete("a = 6")
    assert stored_item(store) == ITEM
    delete("a = 5")
    delete("a = 5")
    assert stored_item(store) is None


def test_a_select_from_a_local_index_fetches_other_attributes():
    selected = filled_store().call("ExecuteStatement", Statement="SELECT m.k FROM things.local WHERE l[1] = 1")
    assert selected == {"Items": [{"k": {"S": "text"}}]}


def test_a_batch_returns_columns_and_consumed_capacity():
    statements = [{"Statement": f"SELECT m.k FROM things {WHERE}"}] * 2
    assert filled_store().call("BatchExecuteStatement", Statements=statements, ReturnConsumedCapacity="INDEXES") == {
        "Responses": [{"Item": {"k": {"S": "text"}}, "TableName": "things"}] * 2,
        "ConsumedCapacity": [{"TableName": "things", "CapacityUnits": 1.0, "Table": {"CapacityUnits": 1.0}}],
    }


@pytest.mark.parametrize(
    ("action", "parameter"),
    [("CreateTable", "VectorIndexes"), ("UpdateTable", "ReplicaUpdates")],
)
def test_unsupported_table_parameters_are_rejected(action, parameter):
    with pytest.raises(RequestError, match=f"{parameter} is not supported"):
        filled_store().call(action, **CREATE, **{parameter: [{}]})


def test_table_parameters_without_an_effect_are_accepted():
    store = filled_store()
    allow = {"Effect": "Allow", "Principal": "*", "Action": "dynamodb:*"}
    for position, statement in enumerate([allow, [allow]]):
        options = {"TableName": f"table{position}", "ResourcePolicy": json.dumps({"Statement": statement})}
        store.call("CreateTable", **CREATE | options, GlobalTableSettingsReplicationMode="DISABLED")
    store.call("UpdateTable", TableName="things", DeletionProtectionEnabled=True, MultiRegionConsistency="EVENTUAL")
    assert sorted(store.tables) == ["table0", "table1", "things"]


@pytest.mark.parametrize("policy", ['{"Statement": [{"Effect": "Allow"}, {"Effect": "Deny"}]}', "{}", "[]", "{"])
def test_a_resource_policy_that_may_deny_access_is_rejected(policy):
    with pytest.raises(RequestError, match="ResourcePolicy must"):
        filled_store().call("CreateTable", **CREATE, ResourcePolicy=policy)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_removal_does_not_create_its_item(in_transaction):
    store = filled_store()

    def update(key, text="REMOVE a", **options):
        request = {"TableName": "things", "Key": key, "UpdateExpression": text, **options}
        if in_transaction:
            store.call("TransactWriteItems", TransactItems=[{"Update": request}])
        else:
            store.call("UpdateItem", **request)

    update(MISSING_KEY)
    update(MISSING_KEY, "DELETE t :t", ExpressionAttributeValues={":t": {"SS": ["u"]}})
    update(MISSING_KEY, ConditionExpression="attribute_not_exists(a)")
    assert stored_item(store, MISSING_KEY) is None
    for key, condition, returned in (
        (MISSING_KEY, "attribute_exists(a)", "NONE"),
        (KEY, "attribute_not_exists(a)", "NONE"),
        (KEY, "attribute_not_exists(a)", "ALL_OLD"),
    ):
        with pytest.raises(RequestError, match=r"[cC]onditional") as caught:
            update(key, ConditionExpression=condition, ReturnValuesOnConditionCheckFailure=returned)
        assert ("'Item'" in str(caught.value.fields)) == (returned == "ALL_OLD")
    update(KEY)
    update(MISSING_KEY, "REMOVE a SET b = s")
    assert ("a" in stored_item(store), stored_item(store, MISSING_KEY)["b"]) == (False, number(2))


@pytest.mark.parametrize(
    ("condition", "is_true"),
    [
        ("nothing IS NULL", True),
        ("a IS NULL OR absent IS NULL OR nothing IS NOT NULL", False),
        ("a IS NOT NULL AND absent is not null AND NOT a IS NULL", True),
        ("a NOT IN [4, 6] AND a not in (7)", True),
        ("a NOT IN [5]", False),
        ("NOT a NOT IN [5]", True),
        ("a NOT BETWEEN 0 AND 5", False),
        ("a NOT BETWEEN 6 AND 9 AND size(m.k) NOT IN [1] AND (a) NOT IN [1]", True),
        ("m['k'] = 'text';  -- the end", True),
    ],
)
def test_predicates(condition, is_true):
    store = filled_store()
    store.call("ExecuteStatement", Statement=f"UPDATE things SET nothing = NULL {WHERE}")
    found = store.call("ExecuteStatement", Statement=f"SELECT a FROM things {WHERE} AND {condition}")
    assert len(found["Items"]) == is_true


def test_a_negated_key_condition_selects_the_other_keys():
    for condition in ("p NOT IN ['y']", "p = 'x' AND s NOT BETWEEN 2 AND 3"):
        found = filled_store().call("ExecuteStatement", Statement=f"SELECT * FROM things WHERE {condition}")
        assert found["Items"] == [ITEM]


def test_the_key_of_a_write_may_have_its_constants_first():
    store = filled_store()
    store.call("ExecuteStatement", Statement="DELETE FROM things WHERE 'x' = p AND 1 = s")
    assert stored_item(store) is None


def test_set_functions_add_and_delete_members():
    store = filled_store()
    for text in ("v = <<1, 2>>", "a = 6, v = set_add(v, <<3>>), l = list_append(l, [])", 'v = SET_DELETE("v", <<1>>)'):
        store.call("ExecuteStatement", Statement=f"UPDATE things SET {text} {WHERE}")
    assert (sorted(stored_item(store)["v"]["NS"]), stored_item(store)["a"]) == (["2", "3"], number(6))


def test_a_syntax_error_quotes_attribute_names():
    with pytest.raises(RequestError, match='token: "price", near: "\\? price"'):
        filled_store().call("ExecuteStatement", Statement="SELECT * FROM things WHERE a = 1 price")


def test_a_repeated_transaction_consumes_read_capacity():
    store = filled_store()
    put = {"Put": {"TableName": "things", "Item": MISSING_KEY | {"v": {"S": "x" * 5000}}}}
    request = {"TransactItems": [put], "ClientRequestToken": "token", "ReturnConsumedCapacity": "TOTAL"}
    assert "WriteCapacityUnits" in store.call("TransactWriteItems", **request)["ConsumedCapacity"][0]
    assert store.call("TransactWriteItems", **request)["ConsumedCapacity"] == [
        {"TableName": "things", "CapacityUnits": 4.0, "ReadCapacityUnits": 4.0}
    ]
