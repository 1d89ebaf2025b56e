"""Converts between the Query protocol's flat parameters and XML, and the documents of the JSON protocol."""

from base64 import b64encode
from collections.abc import Iterator, Mapping
from typing import Any

from cluster.aws.query import numbered_children, parameter_tree
from net.s3.xml_documents import Content
from services.broker.api.sqs.errors import invalid_parameter

_ENVELOPE = frozenset(("Action", "Version", "Expires", "Timestamp", "AWSAccessKeyId"))
"""The parameters that are not part of an action's input."""
_LISTS = {
    "AttributeName": "AttributeNames",
    "MessageAttributeName": "MessageAttributeNames",
    "MessageSystemAttributeName": "MessageSystemAttributeNames",
    "TagKey": "TagKeys",
    "AWSAccountId": "AWSAccountIds",
    "ActionName": "Actions",
    "SendMessageBatchRequestEntry": "Entries",
    "DeleteMessageBatchRequestEntry": "Entries",
    "ChangeMessageVisibilityBatchRequestEntry": "Entries",
}
"""The JSON field of each Query parameter that is a list."""
_MAPS = {
    "Attribute": "Attributes",
    "MessageAttribute": "MessageAttributes",
    "MessageSystemAttribute": "MessageSystemAttributes",
    "Tag": "Tags",
    "tags": "Tags",
}
"""The JSON field of each Query parameter that is a map."""
# SDKs use the plural name for an empty collection, and some also for a non-empty one.
_LISTS |= {plural: plural for plural in _LISTS.values()}
_MAPS |= {plural: plural for plural in _MAPS.values()}
_ELEMENTS = {
    "QueueUrls": "QueueUrl",
    "queueUrls": "QueueUrl",
    "Messages": "Message",
    "Failed": "BatchResultErrorEntry",
    "Attributes": "Attribute",
    "MessageAttributes": "MessageAttribute",
    "Tags": "Tag",
}
"""The XML element of each collection's items. The items of other lists are named after the action."""


def to_document(action: str, parameters: Mapping[str, str]) -> dict[str, Any]:
    """Returns the JSON input that corresponds to a request's parameters. Numbers stay strings. Raises AwsError."""
    tree = parameter_tree(
        {name: value for name, value in parameters.items() if name not in _ENVELOPE and not name.startswith("X-Amz-")}
    )
    document: dict[str, Any] = _convert(tree)
    if action == "CreateQueue" and "Tags" in document:
        document["tags"] = document.pop("Tags")
    return document


def _convert(node: Any) -> Any:
    if isinstance(node, str):
        return node
    converted: dict[str, Any] = {}
    for name, child in node.items():
        if name in _LISTS:
            items = converted.setdefault(_LISTS[name], [])
            items.extend(map(_convert, _items(child)))
        elif name in _MAPS:
            entries = converted.setdefault(_MAPS[name], {})
            entries.update(_map_entry(name, entry) for entry in _items(child))
        else:
            converted[name] = _convert(child)
    return converted


def _items(node: Any) -> list[Any]:
    """Returns the numbered children of a node in order. A node without numbers is a single item."""
    if children := numbered_children(node):
        return children
    return [node] if node else []


def _map_entry(name: str, entry: Any) -> tuple[str, Any]:
    key = entry.get("Name", entry.get("Key")) if isinstance(entry, dict) else None
    if not isinstance(key, str):
        raise invalid_parameter(f"An entry of {name} has no name.")
    return key, _convert(entry.get("Value", ""))


def to_content(action: str, document: Mapping[str, Any]) -> Content:
    """Returns the XML content that corresponds to an operation's JSON output."""
    return list(_elements(action, document))


def _elements(action: str, document: Mapping[str, Any]) -> Iterator[tuple[str, Content]]:
    for name, value in document.items():
        if isinstance(value, list):
            element = _ELEMENTS.get(name, f"{action}ResultEntry")
            for item in value:
                yield element, _value(action, item)
        elif isinstance(value, dict):
            label = "Key" if name == "Tags" else "Name"
            for key, item in value.items():
                yield _ELEMENTS[name], [(label, key), ("Value", _value(action, item))]
        else:
            yield name, _value(action, value)


def _value(action: str, value: object) -> Content:
    if isinstance(value, dict):
        return to_content(action, value)
    if isinstance(value, bytes):
        return b64encode(value).decode()
    return str(value).lower() if isinstance(value, bool) else str(value)
