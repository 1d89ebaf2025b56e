"""`orrery search load` reads files as editors and spreadsheets save them, and retries temporary failures."""

import io
import json
import random
import re
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from plugin.errors import OperatorError
from plugin.local.discovery import NamedDirectory
from services.search.operations import command, input_files
from services.search.operations.input_files import InputDocument, InputFile
from services.search.operations.loading import RETRY_DELAYS_S, batches, send_batch
from services.search.operations.server import Server


def read(path: Path, content: bytes, **options: str) -> dict[int, Any]:
    path.write_bytes(content)
    file = InputFile(path, **options)
    count = file.validate()
    documents = {each.line: json.loads(each.source) for each in file.documents()}
    assert len(documents) == count
    return documents


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_encodings_delimiters_and_line_endings_are_detected(tmp_path: Path, encoding: str) -> None:
    for end in ("\n", "\r\n", "\r"):
        for delimiter in ",;\t|":
            text = '"a, b, c, d"~zip~price~year\n"Café\n""x""~"~01234~1~1965\n\n~~~\nb~99999~2.5~\n'
            content = text.replace("~", delimiter).replace("\n", end).encode(encoding)
            assert read(tmp_path / "export.txt", content) == {
                2: {"a, b, c, d": f'Café{end}"x"{delimiter}', "zip": "01234", "price": 1.0, "year": 1965},
                6: {"a, b, c, d": "b", "zip": "99999", "price": 2.5},
            }
        content = f'{{"a": "é\u2028"}}{end}{end}{{"a": 2}}'.encode(encoding)
        assert read(tmp_path / "export.txt", content) == {1: {"a": "é\u2028"}, 3: {"a": 2}}


def test_spreadsheet_conventions(tmp_path: Path) -> None:
    path = tmp_path / "a.csv"
    assert read(path, b"sep=;\r\na,b;c\r\n1,5;x;\r\n") == {3: {"a,b": 1.5, "c": "x"}}
    assert read(path, b'a,b\n"1,500",12E345\n') == {2: {"a": "1,500", "b": "12E345"}}
    assert [each["a"] for each in read(path, b"a;b\n1,5;\n1.000;\n").values()] == [1.5, 1000.0]
    assert read(path, b"a,b\n0.30000000000000004,1E-05\n") == {2: {"a": 0.1 + 0.2, "b": 1e-5}}
    assert read(path, b'a, b\n1965, "x, y"\n') == {2: {"a": 1965, "b": "x, y"}}
    assert read(path, b"No.,a,a.1\n7,2,3\n", id_field="No.") == {2: {"No": "7", "a": 2, "a_1": 3}}
    assert read(path, b",name\n0,Caf\xe9\n", encoding="cp1252") == {2: {"column_1": 0, "name": "Café"}}
    assert read(path, b'"a\nb";c\nx;y\n') == {3: {"a\nb": "x", "c": "y"}}


@pytest.mark.parametrize("content", [b"_id,a\n5f,1\n", b'{"_id": "5f", "a": 1}', b'{"_id": {"$oid": "5f"}, "a": 1}'])
@pytest.mark.parametrize("id_field", ["", "_id"])
def test_an_exported_id_becomes_the_document_id(tmp_path: Path, content: bytes, id_field: str) -> None:
    (path := tmp_path / "export.txt").write_bytes(content)
    file = InputFile(path, id_field=id_field)
    file.validate()
    assert [(each.id, each.source) for each in file.documents()] == [("5f", b'{"a":1}')]


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.csv", b"id,b\n1,x\n2,Caf\xe9\n", "line 3: the text is not valid utf-8"),
        ("a.csv", "id,b\n1,x\n".encode("utf-16") + b"x", "line 3: the text is not valid utf-16"),
        ("a.csv", b'id,b\n1,"x\ny"\n2,"open\n3,z\n', "line 4: a quoted value"),
        ("a.csv", b"id,b\n1,x,y\n", "line 2: the header has 2 columns, but this row has 3"),
        ("a.csv", b"id,b\n1\n", "line 2: the header has 2 columns, but this row has 1"),
        ("a.csv", b"id,id\n", "line 1: the header has two columns"),
        ("a.csv", b"ID,b\n1,x\n", "line 2: the ID field id has no value; .* are: ID, b"),
        ("a.csv", b"id,b\n,x\n", "line 2: the ID field id has no value"),
        ("a.csv", b"id\n" + b"x" * 2000, "line 2: the record is longer"),
        ("a.json", b'[{"id": 1}]', "line 1: expected one JSON object"),
        ("a.jsonl", b'{"id": 1}\n{"id": }\n', "line 2: expected one JSON object"),
        ("a.jsonl", b"[" * 900, "line 1: expected one JSON object"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_errors_name_the_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, content: bytes, message: str
) -> None:
    monkeypatch.setattr(input_files, "RECORD_CHARACTERS_MAX", 1000)
    with pytest.raises(OperatorError, match=message):
        read(tmp_path / name, content, id_field="id")


def test_random_files_load_or_name_a_line(tmp_path: Path) -> None:
    pieces = [
        b"a",
        b"1",
        b".5",
        b",",
        b";",
        b'"',
        b"\n",
        b"\r",
        b"\0",
        b"\xff\xfe",
        b"\xef\xbb\xbf",
        b'{"a":1}',
        b"sep=",
    ]
    generator = random.Random(1)
    errors = []
    for _ in range(500):
        try:
            read(tmp_path / "input", b"".join(generator.choices(pieces, k=generator.randrange(12))))
        except OperatorError as error:
            errors.append(str(error))
    assert 0 < len(errors) < 500
    assert all(re.search(r", line \d+: ", each) for each in errors)


def test_only_temporary_failures_are_retried_with_the_same_id() -> None:
    sent: list[str] = []
    statuses = {"f-1": [201], "f-2": [503, 429, 200], "f-3": [400], "f-4": [429] * (len(RETRY_DELAYS_S) + 1)}

    def send(body: bytes) -> Any:
        names = [json.loads(line)["index"]["_id"] for line in body.splitlines()[::2]]
        sent.extend(names)
        items: list[dict[str, Any]] = [{"status": statuses[name].pop(0)} for name in names]
        return {
            "items": [{"index": each | ({"error": {"reason": "no"}} if each["status"] > 201 else {})} for each in items]
        }

    batch = [InputDocument(line, "", b"{}") for line in range(1, 5)]
    assert send_batch(batch, "f-", send, lambda _: None) == {3: "no", 4: "no"}
    assert not any(statuses.values())
    assert sent.count("f-2") == 3


def test_a_repeated_id_starts_a_new_batch() -> None:
    documents = [InputDocument(line, name, b"{}") for line, name in enumerate("abac")]
    assert [[each.id for each in batch] for batch in batches(documents)] == [["a", "b"], ["a", "c"]]


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        (b"a,b\n1,x\nNA,y\n", "line 3: column a is loaded as text, because 'NA'"),
        (b"a;b\n999;x\n1.234;y\n", "line 3: the dot in 1.234"),
        (b"Report,,\na,b,c\n", "line 1: the header has unnamed columns"),
        (b"Report for May\n\na;b;c\n1;2;3\n", "line 3: this line is read as the header"),
        (b"a,b\nx,1\nTotal,1\n", "line 3: the row 'Total' is loaded as a document"),
        (b"Due date\n45292\n", "line 2: column Due date is loaded as numbers, but '45292' can be a spreadsheet's date"),
        (b"joined\n30000\n", "line 2: column joined is loaded as numbers, but '30000'"),
        (b"Beginn\n45292\n41000\n", "line 2: column Beginn is loaded as numbers, but '45292'"),
        (b"salary\n45292\n52000\n", ""),
        (b"a,b\n1 ,Dune\n2,1984\n3,Emma\n", ""),
    ],
)
def test_a_probable_misreading_causes_a_warning(tmp_path: Path, content: bytes, warning: str) -> None:
    (path := tmp_path / "export.txt").write_bytes(content)
    (file := InputFile(path)).validate()
    assert [warning in each for each in file.warnings] == [True] * bool(warning)


def test_removing_the_id_preserves_numbers(tmp_path: Path) -> None:
    (path := tmp_path / "a.jsonl").write_bytes(b'{"_id": 1, "a": 1.10}')
    assert [each.source for each in InputFile(path).documents()] == [b'{"a":1.10}']


def test_output_is_escaped_in_an_ascii_locale(monkeypatch: pytest.MonkeyPatch) -> None:
    index = {"name": "café", "documents": 1, "shards": 1, "source_bytes": 1}
    monkeypatch.setattr(Server, "indexes", lambda _: [index])
    monkeypatch.setattr("sys.stdout", io.TextIOWrapper(output := io.BytesIO(), "ascii", write_through=True))
    assert command.run("list", "", json=False) == 0
    assert b"caf\\xe9" in output.getvalue()


def test_opensearch_url_applies_unless_a_directory_is_named(monkeypatch, tmp_path, capsys):
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            received.append((self.path.partition("?")[0], self.headers["authorization"]))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'[{"index": "books", "docs.count": "2", "pri": "1", "pri.store.size": "30"}]')

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        monkeypatch.setenv("OPENSEARCH_URL", f"http://ann:secret@127.0.0.1:{server.server_port}/")
        with pytest.raises(OperatorError, match="cluster"):
            command.run("list", NamedDirectory(tmp_path), json=True)
        assert command.run("list", str(tmp_path), json=True) == 0
    assert received == [("/_cat/indices", "Basic YW5uOnNlY3JldA==")]
    assert json.loads(capsys.readouterr().out) == [{"name": "books", "documents": 2, "shards": 1, "source_bytes": 30}]
    with pytest.raises(OperatorError, match=r"cannot use OPENSEARCH_URL \(http://127"):
        command.run("list", str(tmp_path), json=True)
