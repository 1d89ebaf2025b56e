"""Makes tantivy compute the BM25 scores of Lucene for fields that some documents lack.

Lucene takes a field's document count and average length from the documents that have the field. tantivy takes them
from all documents, including nested ones, and the binding has no parameters for them.

- The document count affects only the IDF, which is a factor of the score. A boost corrects it.
- The average length is the field's tokens in all segments divided by all documents. Scored searches therefore use a
  second searcher with one more segment, the padding. Its documents are deleted, and its token counts are those that
  the documents without the field would have at the average length.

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

from services.search.engine.real.checksums import (
    SEGMENT_EXTENSIONS,
    Deletes,
    Metadata,
    SegmentMetadata,
    footer_start,
    read_metadata,
)
from services.search.engine.real.sections import encode_sections, read_sections

_TOKEN_COUNT = struct.Struct("<Q")
"""The start of a field's section in the file `.idx`."""
_PADDING_DOCUMENTS = 4096
"""A token count is an integer, so the average length is precise only if it is divided by many documents."""
_PADDING_DELETIONS = struct.pack("<I", _PADDING_DOCUMENTS) + bytes(_PADDING_DOCUMENTS // 8)
"""A file of deletions: the number of documents, and a bit for each live one."""
_WRITER_HEAP_BYTES_MIN = 15_000_000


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

    def open(self, searcher: Any, metadata: Metadata) -> Scorer:
        """Returns the scorer for a searcher of the segments in `metadata`. Raises OSError or ValueError."""
        slots = [field["name"] for field in msgspec.json.decode(metadata.schema)]
        totals = self._totals(metadata.segments)
        field_documents = {slots[field]: total.documents for field, total in totals.items()}
        texts = {field: total for field, total in totals.items() if slots[field].startswith("t")}
        documents = sum(each.max_doc for each in metadata.segments)
        if all(total.documents == documents for total in texts.values()):
            self.release()
            return Scorer(searcher, documents, field_documents)
        documents += _PADDING_DOCUMENTS
        padding = {field: round(own.tokens * (documents / own.documents - 1)) for field, own in texts.items()}
        return Scorer(self._padded_searcher(metadata, padding), documents, field_documents)

    def _totals(self, segments: list[SegmentMetadata]) -> dict[int, FieldStatistics]:
        self._statistics = {
            each.segment_id: self._statistics.get(each.segment_id) or _read_statistics(self._path, each)
            for each in segments
        }
        totals: dict[int, FieldStatistics] = {}
        for statistics in self._statistics.values():
            for field, own in statistics.items():
                total = totals.setdefault(field, FieldStatistics())
                total.documents += own.documents
                total.tokens += own.tokens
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
            if tokens and field in norm_sections:
                norms.seek(norm_sections[field].start)
                if documents := segment.max_doc - norms.read(segment.max_doc).count(0):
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
        if extension in ("idx", "pos", "term"):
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
            writer = tantivy.Index(schema.build(), path).writer(_WRITER_HEAP_BYTES_MIN, 1)
            writer.add_document(tantivy.Document(text="\0"))
            writer.commit()
            writer.wait_merging_threads()
            [segment] = read_metadata(path).segments
            _template_files.update({each: Path(path, segment.file(each)).read_bytes() for each in SEGMENT_EXTENSIONS})
    return _template_files
