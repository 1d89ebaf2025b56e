"""`orrery search` loads files into indexes, queries them and lists them."""

import argparse
import hashlib
import io
import sys
import time
from http import HTTPStatus
from json import dumps
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote

from plugin.arguments import add_data_dir, add_subcommand_parser
from plugin.errors import OperatorError
from runtime.terminal import (
    colourize,
    escape_unprintable,
    format_size,
    has_colour,
    print_error,
    print_rows,
    show_status,
)

if TYPE_CHECKING:
    from services.search.operations.input_files import InputFile
    from services.search.operations.server import Server

REJECTED_MAX = 20
"""The rejected documents after which a load stops. It also limits the printed warnings."""
VALUE_CHARACTERS_MAX = 200
PROGRESS_LINES = 10
ID_PREFIX_LENGTH = 12
"""The hexadecimal digits of the file's hash with which a generated ID starts."""
FILE_OPTIONS = ("file_format", "encoding", "delimiter", "id_field", "header_line", "decimal_mark", "date_order")


class _LoadCounts(NamedTuple):
    loaded: int
    rejected: int


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands and their arguments."""
    actions = command.add_subparsers(dest="action", metavar="load|query|list", required=True)
    load = add_subcommand_parser(actions, "load", "load a JSON Lines or CSV file into an index")
    load.add_argument("index", metavar="INDEX", help="the index, which is created if it does not exist")
    load.add_argument("file", metavar="FILE", help="one JSON object per line, or CSV with a header row")
    load.add_argument("--id", dest="id_field", metavar="FIELD", default="", help="the field with the document ID")
    load.add_argument("--format", dest="file_format", choices=("jsonl", "csv"), help="the format (default: detected)")
    load.add_argument("--encoding", metavar="NAME", default="", help="such as cp1252 (default: UTF-8, 16 or 32)")
    load.add_argument("--delimiter", metavar="CHARACTER", default="", help="the CSV delimiter (default: detected)")
    load.add_argument("--header-line", metavar="N", type=int, default=0, help="the CSV header (default: detected)")
    load.add_argument("--decimal-mark", choices=(".", ","), metavar=".|,", help="of CSV numbers (default: detected)")
    load.add_argument("--date-order", choices=("dmy", "mdy"), help="of CSV dates like 01/02/2024 (default: detected)")
    query = add_subcommand_parser(actions, "query", "search an index")
    query.add_argument("index", metavar="INDEX", help="an index, an alias or a pattern")
    query.add_argument(
        "words",
        metavar="QUERY",
        nargs="+",
        help="a query such as 'title:dune AND year:<1970'; put -- before one that starts with -",
    )
    query.add_argument("--limit", metavar="N", type=int, default=10, help="the number of hits (default: %(default)s)")
    query.add_argument("--sort", metavar="FIELD[:desc]", default="", help="the sort field (default: the score)")
    listing = add_subcommand_parser(actions, "list", "list the indexes")
    for parser in (load, query, listing):
        add_data_dir(parser, "the directory of a local cluster to use instead of $OPENSEARCH_URL")


def run(action: str, data_dir: str, *, json: bool, **options: Any) -> int:
    """Runs a subcommand and returns its exit code. Raises OperatorError."""
    from services.search.operations.server import Server

    server = Server(data_dir)
    if isinstance(sys.stdout, io.TextIOWrapper):  # A document can contain characters that the locale lacks.
        sys.stdout.reconfigure(errors="backslashreplace")
    if action == "load":
        return _load(server, options, as_json=json)
    if action == "query":
        return _query(server, options, as_json=json)
    rows = server.indexes()
    if not json:
        rows = [row | {"source_bytes": format_size(row["source_bytes"])} for row in rows]
    print_rows(rows, as_json=json, heads=("NAME", "DOCUMENTS", "SHARDS", "SIZE"))
    return 0


def _index_path(index: str) -> str:
    if not index:
        raise OperatorError("the index name is empty", code=2)
    return "/" + quote(index, safe="", errors="replace")


def _load(server: "Server", options: dict[str, Any], *, as_json: bool) -> int:
    from services.search.operations.input_files import InputFile

    path = Path(options["file"])
    index = options["index"]
    target = _index_path(index)
    try:
        if not path.is_file():
            raise OperatorError(f"{path} does not exist or is not a regular file", code=2)
        file = InputFile(path, **{key: options[key] for key in FILE_OPTIONS})
        show_status(f"checking {path}")
        total = file.validate()
        if total == 0:
            raise OperatorError(f"{path} contains no documents", code=2)
        try:
            _prepare_index(server, index, file)
        except OperatorError as error:
            # The grant `write` suffices to load documents, and to create their index.
            if getattr(error.__cause__, "status", None) != HTTPStatus.FORBIDDEN:
                raise
            _warn_of_unmapped_fields(file, error)
        show_status("")
        for warning in file.warnings[:REJECTED_MAX]:
            print(escape_unprintable(f"warning: {warning}"), file=sys.stderr)
        loaded, rejected = _send_documents(server, target, file, path, total)
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror}", code=2) from error
    finally:
        show_status("")
    if loaded:
        server.request(f"{target}/_refresh", method="POST")
    if as_json:
        print(dumps({"documents": total, "loaded": loaded, "rejected": rejected}))
    else:
        print(f"loaded {loaded:,} of {total:,} documents into {escape_unprintable(index)}")
    return 1 if loaded < total else 0


def _send_documents(server: "Server", target: str, file: "InputFile", path: Path, total: int) -> _LoadCounts:
    """Sends a file in batches and prints the rejections, until the file ends or too many documents are rejected."""
    from msgspec import Raw

    from services.search.operations.loading import batches, send_batch

    def send(body: bytes) -> Any:
        return server.request(f"{target}/_bulk", Raw(body))

    with path.open("rb") as content:
        digest = hashlib.file_digest(content, "sha256").hexdigest()
    id_prefix = f"{digest[:ID_PREFIX_LENGTH]}-"
    sent = 0
    rejected = 0
    for batch in batches(file.documents()):
        reasons = send_batch(batch, id_prefix, send, time.sleep)
        show_status("")
        for line in sorted(reasons)[: REJECTED_MAX - rejected]:
            print_error(f"{path}, line {line}: {reasons[line]}")
        sent += len(batch)
        rejected += len(reasons)
        if rejected >= REJECTED_MAX and sent < total:
            print_error(f"stopped after line {batch[-1].line}, because {rejected} documents were rejected")
            break
        _show_progress(sent, len(batch), total)
    return _LoadCounts(sent - rejected, rejected)


def _prepare_index(server: "Server", name: str, file: "InputFile") -> None:
    """Creates the index if it is missing, so that its templates apply, and then maps the file's remaining fields."""
    from services.search.operations.loading import reconcile, write_index

    def describe() -> Any:
        return server.request(f"{_index_path(name)}?ignore_unavailable=true")

    indexes = describe()
    if not indexes:
        try:
            server.request(_index_path(name), {}, "PUT")
        except OperatorError:
            if not describe():  # Otherwise, another client has created the index.
                raise
        indexes = describe()
    index = write_index(name, indexes)
    if not index:
        return
    added = reconcile(file, [indexes[index]["mappings"]])
    if not added:
        return
    try:
        server.request(f"{_index_path(index)}/_mapping", {"properties": added}, "PUT")
    except OperatorError as error:
        _warn_of_unmapped_fields(file, error)


def _warn_of_unmapped_fields(file: "InputFile", error: OperatorError) -> None:
    file.warnings.insert(0, f"the first value of each new field decides its type: {error}")


def _show_progress(sent: int, added: int, total: int) -> None:
    """Updates the status line of a terminal. Other streams get a line after each tenth of the file."""
    text = f"sent {sent:,} of {total:,} documents ({100 * sent // total}%)"
    if has_colour(sys.stderr):
        show_status(text)
        return
    previous_step = PROGRESS_LINES * (sent - added) // total
    step = PROGRESS_LINES * sent // total
    if previous_step < step < PROGRESS_LINES:
        print(text, file=sys.stderr, flush=True)


def _query(server: "Server", options: dict[str, Any], *, as_json: bool) -> int:
    text = " ".join(options["words"]).encode(errors="replace").decode()
    body = {"query": {"query_string": {"query": text}}, "size": options["limit"], "track_total_hits": True}
    if options["sort"]:
        field, _, order = options["sort"].partition(":")
        body["sort"] = [{field: order or "asc"}]
    response = server.request(f"{_index_path(options['index'])}/_search", body)
    if as_json:
        print(dumps(response))
    else:
        hits = response["hits"]["hits"]
        for hit in hits:
            _print_hit(hit)
        print(f"{len(hits):,} of {response['hits']['total']['value']:,} hits")
    shards = response["_shards"]
    if shards["failed"]:
        print_error(f"the results are incomplete: {shards['failed']} of {shards['total']} shards failed")
        return 1
    return 0


def _print_hit(hit: dict[str, Any]) -> None:
    title = colourize(escape_unprintable(f"{hit['_index']}/{hit['_id']}"), "bold", sys.stdout)
    if hit.get("_score") is not None:
        title += f"  score {hit['_score']:.2f}"
    print(title)
    for name, value in hit.get("_source", {}).items():
        text = value if isinstance(value, str) else dumps(value, ensure_ascii=False)
        if len(text) > VALUE_CHARACTERS_MAX:
            text = text[:VALUE_CHARACTERS_MAX] + "…"
        print(escape_unprintable(f"  {name}: {text}"))
