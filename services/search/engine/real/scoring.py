"""Makes tantivy compute the BM25 scores of Lucene for fields that some documents lack.

Lucene takes a field's document count and average length from the documents that have the field. tantivy takes them
from all documents, including nested ones, and the binding has no parameters for them.

- The document count affects only the IDF, which is a factor of the score. A boost corrects it.
- The average length is the field's tokens in all segments divided by all documents. Scored searches therefore use a
  second searcher with one more segment, the padding. Its documents are deleted, and its token counts are those that
  the documents without the field would have at the average length.
- For a field without norms, the padding has so many tokens that the length of a document no longer affects its score.

The padding is never part of the index. It exists in a temporary directory, with links to the index's segments, only
until the searcher has mapped its files.
"""

import shutil
import struct
import uuid
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
import tantivy
from msgspec.structs import replace

from services.search.engine import field_kinds
from services.search.engine.real.checksums import (
    SEGMENT_EXTENSIONS,
    Deletes,
    Metadata,
    SegmentMetadata,
    footer_start,
    read_metadata,
)
from services.search.engine.real.files import WRITER_HEAP_BYTES
from services.search.engine.real.sections import encode_sections, read_sections

_TOKEN_COUNT = struct.Struct("<Q")
"""The start of a field's section in the file `.idx`."""
_PADDING_DOCUMENTS = 4096
"""A token count is an integer, so the average length is precise only if it is divided by many documents."""
_PADDING_DELETIONS = struct.pack("<I", _PADDING_DOCUMENTS) + bytes(_PADDING_DOCUMENTS // 8)
"""A file of deletions: the number of documents, and a bit for each live one."""
_TOKENS_WITHOUT_NORMS = 1 << 62
_SECTIONED_EXTENSIONS = ("idx", "pos", "term")
"""The files in which the padding needs a section for each field."""


class FieldStatistics(msgspec.Struct):
    """The documents that have a token in a field, and their tokens. As in Lucene, deleted documents count."""

    documents: int = 0
    tokens: int = 0


class Scorer(msgspec.Struct, frozen=True):
    """The searcher for the scored searches of one snapshot. Its addresses equal those of the snapshot's searcher."""

    searcher: Any
    documents: int
    """The document count that tantivy uses for all fields. It includes deleted documents and the padding."""
    field_documents: dict[str, int] = {}
    """The document count that Lucene uses for each text or keyword slot."""
    lengths_without_norms: dict[str, float] = {}
    """The average length of each slot whose scores ignore the length of a document."""


class Scorers:
    """Opens the scorer of each snapshot of the index in `path`."""

    def __init__(self, path: str) -> None:
        self._path = Path(path)
        self._directory = self._path / "scoring"
        self._statistics: dict[str, dict[int, FieldStatistics]] = {}
        """The statistics of each segment, by field number."""
        self._padded_index: tantivy.Index | None = None

    def release(self) -> None:
        """Releases the mapped files and the polling thread. The statistics remain cached."""
        self._padded_index = None

    def open(self, searcher: Any, metadata: Metadata, keys: dict[str, str]) -> Scorer:
        """Returns the scorer for a searcher of the segments in `metadata`. Raises OSError or ValueError.

        `keys` has the slot of each field key.
        """
        slots = [field["name"] for field in msgspec.json.decode(metadata.schema)]
        totals = self._totals(metadata.segments)
        field_documents = {slots[field]: total.documents for field, total in totals.items()}
        texts = {field: total for field, total in totals.items() if slots[field].startswith(field_kinds.TEXT)}
        documents = sum(segment.max_doc for segment in metadata.segments)
        without_norms = {slot for key, slot in keys.items() if field_kinds.has_option(key, field_kinds.WITHOUT_NORMS)}
        without_norms &= field_documents.keys()
        if not without_norms and all(total.documents == documents for total in texts.values()):
            self.release()
            return Scorer(searcher, documents, field_documents)
        documents += _PADDING_DOCUMENTS
        padding = {field: round(total.tokens * (documents / total.documents - 1)) for field, total in texts.items()}
        lengths = {}
        for field, total in texts.items():
            if slots[field] in without_norms:
                padding[field] = _TOKENS_WITHOUT_NORMS
                lengths[slots[field]] = total.tokens / total.documents
        return Scorer(self._padded_searcher(metadata, padding), documents, field_documents, lengths)

    def _totals(self, segments: list[SegmentMetadata]) -> dict[int, FieldStatistics]:
        """Returns the statistics of all segments by field number. Only those of these segments remain cached."""
        by_segment = {}
        totals: dict[int, FieldStatistics] = {}
        for segment in segments:
            by_field = self._statistics.get(segment.segment_id) or _read_statistics(self._path, segment)
            by_segment[segment.segment_id] = by_field
            for field, statistics in by_field.items():
                total = totals.setdefault(field, FieldStatistics())
                total.documents += statistics.documents
                total.tokens += statistics.tokens
        self._statistics = by_segment
        return totals

    def _padded_searcher(self, metadata: Metadata, padding: dict[int, int]) -> Any:
        shutil.rmtree(self._directory, ignore_errors=True)  # A crash can leave it.
        self._directory.mkdir()
        try:
            for segment in metadata.segments:
                for name in segment.files:
                    (self._directory / name).symlink_to(f"../{name}")
            segments = [*metadata.segments, _write_padding(self._directory, padding)]
            (self._directory / "meta.json").write_bytes(msgspec.json.encode(replace(metadata, segments=segments)))
            if self._padded_index is None:
                self._padded_index = tantivy.Index.open(str(self._directory))
                self._padded_index.config_reader("manual")
            else:
                self._padded_index.reload()
            return self._padded_index.searcher()
        finally:
            shutil.rmtree(self._directory, ignore_errors=True)


def _read_statistics(path: Path, segment: SegmentMetadata) -> dict[int, FieldStatistics]:
    """Returns the statistics of the fields that have tokens. The file `.fieldnorm` has 0 for a document without any."""
    statistics = {}
    with open(path / segment.file("idx"), "rb") as postings, open(path / segment.file("fieldnorm"), "rb") as norms:
        norm_sections = read_sections(norms)
        for field, section in read_sections(postings).items():
            postings.seek(section.start)
            [tokens] = _TOKEN_COUNT.unpack(postings.read(_TOKEN_COUNT.size))
            if not tokens or field not in norm_sections:
                continue
            norms.seek(norm_sections[field].start)
            documents = segment.max_doc - norms.read(segment.max_doc).count(0)
            if documents:
                statistics[field] = FieldStatistics(documents, tokens)
    return statistics


def _write_padding(directory: Path, padding: dict[int, int]) -> SegmentMetadata:
    """Writes a segment that reports the given number of tokens for each field."""
    segment_id = str(uuid.uuid4())  # tantivy caches mapped files by name.
    segment = SegmentMetadata(segment_id, _PADDING_DOCUMENTS, Deletes(_PADDING_DOCUMENTS, 0))
    templates = _template(directory)
    footer = templates["idx"][footer_start(BytesIO(templates["idx"])) :]  # tantivy does not verify its checksum.
    for extension, template in templates.items():
        content = template
        if extension in _SECTIONED_EXTENSIONS:
            [bounds] = read_sections(BytesIO(template)).values()
            section = template[bounds.start : bounds.stop]
            sections = dict.fromkeys(padding, section)
            if extension == "idx":
                postings = section[_TOKEN_COUNT.size :]
                sections = {field: _TOKEN_COUNT.pack(tokens) + postings for field, tokens in padding.items()}
            content = encode_sections(sections) + footer
        (directory / segment.file(extension)).write_bytes(content)
    (directory / segment.deletions_file).write_bytes(_PADDING_DELETIONS + footer)
    return segment


_template_files: dict[str, bytes] = {}


def _template(parent: Path) -> dict[str, bytes]:
    """Returns the files of a segment with one field, one document and one token. The first call writes in `parent`."""
    if not _template_files:
        with TemporaryDirectory(dir=parent) as path:
            schema = tantivy.SchemaBuilder()
            schema.add_text_field("text", tokenizer_name="raw")
            writer = tantivy.Index(schema.build(), path).writer(WRITER_HEAP_BYTES, 1)
            writer.add_document(tantivy.Document(text="\0"))
            writer.commit()
            writer.wait_merging_threads()
            [segment] = read_metadata(path).segments
            files = {extension: Path(path, segment.file(extension)).read_bytes() for extension in SEGMENT_EXTENSIONS}
        _template_files.update(files)  # Other threads must see either all files or none.
    return _template_files
