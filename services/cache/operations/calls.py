"""The calls of the cache's console page. They use the Redis protocol."""

from functools import partial

from plugin.page_calls import Call, retried_call
from services.cache.operations.browsing import changes, reads

_read = partial(retried_call, for_readers=True)

CALLS = {
    "databases": _read(reads.list_databases, reads.InDatabase),
    "list": _read(reads.list_keys, reads.ListKeys),
    "get": _read(reads.get_key, reads.OfKey),
    "list_elements": _read(reads.list_elements, reads.ListElements),
    "get_element": retried_call(reads.get_element, reads.GetElement),
    "create": Call(changes.create_key, changes.CreateKey, changes_data=True),
    "set_string": Call(changes.set_string, changes.SetString, changes_data=True),
    "set_ttl": Call(changes.set_ttl, changes.SetTtl, changes_data=True),
    "delete": Call(changes.delete_key, reads.OfKey, changes_data=True),
    "add_element": Call(changes.add_element, changes.AddElement, changes_data=True),
    "change_element": Call(changes.change_element, changes.ChangeElement, changes_data=True),
}
