"""Adds the mappings that a file needs to an index, and sends its documents in bulk requests, with retries."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from services.search.operations.columns import DATE_FORMATS
from services.search.operations.input_files import InputDocument, InputFile

BATCH_DOCUMENTS_MAX = 1000
BATCH_BYTES_MAX = 1 << 20
RETRY_DELAYS_S = (0.1, 0.2, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0)
RETRYABLE_STATUSES = (429, 503)


def _definition(mapping: dict[str, Any], path: str) -> dict[str, Any] | None:
    """Returns a field's definition. It is empty if the index does not map the field by its default rules."""
    definition = mapping
    is_default = not mapping.get("dynamic_templates")
    for name in path.split("."):
        is_default &= str(definition.get("dynamic", True)).lower() == "true" and definition.get("enabled", True) is True
        is_default &= definition.get("type", "object") in ("object", "nested")
        if name not in definition.get("properties", {}):
            return None if is_default else {}
        definition = definition["properties"][name]
    return definition


def write_index(name: str, indexes: dict[str, Any]) -> str:
    """Returns which of the indexes that `name` selects receives its documents, or an empty string if none does."""
    for index, description in indexes.items():
        alias = description["aliases"].get(name)
        if index == name or (alias is not None and alias.get("is_write_index", len(indexes) == 1)):
            return index
    return ""


def reconcile(file: InputFile, mappings: list[dict[str, Any]]) -> dict[str, Any]:
    """Adapts a validated file to the mappings of its target, and returns the definitions to add to them."""
    added = {}
    parents = {path[:at] for path in file.fields for at, character in enumerate(path) if character == "."}
    for path, field in file.fields.items():
        definitions = [each for mapping in mappings if (each := _definition(mapping, path)) is not None]
        for definition in definitions:
            has_own_format = "format" in definition and definition["format"] not in DATE_FORMATS.values()
            if has_own_format or definition.get("type") in ("text", "keyword"):
                file.keep_as_text(path)
            elif problem := field.check(definition.get("type", "")):
                file.warn(*problem)
        if not definitions and path not in parents and (own := file.mapping(path)):
            added[path] = own
    return added


def batches(documents: Iterable[InputDocument]) -> Iterator[list[InputDocument]]:
    """Yields the documents of each bulk request. IDs are unique in a batch, so a retry cannot reorder two versions."""
    batch: dict[str | int, InputDocument] = {}
    size = 0
    for document in documents:
        if len(batch) == BATCH_DOCUMENTS_MAX or size >= BATCH_BYTES_MAX or document.id in batch:
            yield list(batch.values())
            batch = {}
            size = 0
        batch[document.id or document.line] = document
        size += len(document.source)
    if batch:
        yield list(batch.values())


def send_batch(
    batch: list[InputDocument], id_prefix: str, send: Callable[[bytes], Any], sleep: Callable[[float], None]
) -> dict[int, str]:
    """Indexes a batch and returns the reason for each rejected document, by line.

    A document without an ID gets `id_prefix` and its line number, so a retry never creates a duplicate.
    """
    rejected: dict[int, str] = {}
    for delay_s in (*RETRY_DELAYS_S, None):
        actions = (msgspec.json.encode({"index": {"_id": each.id or f"{id_prefix}{each.line}"}}) for each in batch)
        body = b"".join(b"%b\n%b\n" % (action, each.source) for action, each in zip(actions, batch, strict=True))
        remaining = []
        for document, item in zip(batch, send(body)["items"], strict=True):
            if item["index"]["status"] in RETRYABLE_STATUSES and delay_s is not None:
                remaining.append(document)
            elif error := item["index"].get("error"):
                rejected[document.line] = error["reason"]
        if not (batch := remaining) or delay_s is None:
            break
        sleep(delay_s)
    return rejected
