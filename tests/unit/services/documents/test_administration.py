"""The permissions of the administration API, and the console's notation for attribute values."""

from cluster.pb.orrery.documents.v1 import documents_pb2 as pb
from services.documents.operations.browsing.notation import format_value
from services.documents.permissions import PERMISSIONS


def test_every_method_has_a_permission():
    methods = pb.DESCRIPTOR.services_by_name["Documents"].methods
    assert set(PERMISSIONS) == {f"Documents/{method.name}" for method in methods}


def test_listing_items_needs_a_grant_for_their_table():
    permission = PERMISSIONS["Documents/ListItems"]
    assert (permission.actions, permission.resource(pb.ListItemsRequest(table="orders"))) == (("read",), "orders")


def test_values_are_formatted_as_partiql():
    values = [{"S": "it's"}, {"BOOL": False}, {"NULL": True}, {"NS": ["1", "2"]}, {"B": "AA=="}]
    assert format_value({"M": {"a": {"L": values}}}) == "{'a': ['it''s', FALSE, NULL, <<1, 2>>, base64(AA==)]}"
