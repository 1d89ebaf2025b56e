"""The calls of the cache's console page. They use the Redis protocol."""

from plugin.page_calls import Call, retried_call
from services.cache.operations.browsing import changes, reads

CALLS = {
    "databases": retried_call(reads.list_databases, reads.InDatabase),
    "list": retried_call(reads.list_keys, reads.ListKeys),
    "get": retried_call(reads.get_key, reads.OfKey),
    "list_elements": retried_call(reads.list_elements, reads.ListElements),
    "get_element": retried_call(reads.get_element, reads.GetElement),
    "create": Call(changes.create_key, changes.CreateKey, changes_data=True),
    "set_string": Call(changes.set_string, changes.SetString, changes_data=True),
    "set_ttl": Call(changes.set_ttl, changes.SetTtl, changes_data=True),
    "delete": Call(changes.delete_key, reads.OfKey, changes_data=True),
    "add_element": Call(changes.add_element, changes.AddElement, changes_data=True),
    "change_element": Call(changes.change_element, changes.ChangeElement, changes_data=True),
}
