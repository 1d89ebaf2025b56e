"""The calls of the document store's console pages. Those that use the DynamoDB port need the key to sign requests."""

from plugin.page_calls import Call
from services.documents.operations.browsing import items, queries, tables

CALLS = {
    "tables": Call(tables.list_tables, tables.ListTables, for_readers=True),
    "describe": Call(tables.describe_table, tables.OfTable, needs_key=True),
    "list": Call(queries.list_items, queries.ListItems, needs_key=True),
    "get": Call(items.get_item, items.OfItem, needs_key=True),
    "create": Call(items.create_item, items.CreateItem, changes_data=True, needs_key=True),
    "update": Call(items.update_item, items.UpdateItem, changes_data=True, needs_key=True),
    "delete": Call(items.delete_item, items.DeleteItem, changes_data=True, needs_key=True),
}
