"""`orrery search load` infers each field's type from all of its values, and warns if it cannot."""

import json
import random

import pytest

from services.search.engine.real.index import TantivyIndexes
from services.search.mapping.dates import DEFAULT_FORMAT, parse_date
from services.search.operations.cells import READERS
from services.search.operations.columns import TEXT_MAPPING
from services.search.operations.input_files import InputFile
from services.search.operations.loading import reconcile, write_index
from tests.unit.services.search.local_index import LocalIndex


def opened(tmp_path, text, **options):
    (path := tmp_path / "export.txt").write_text(text, encoding="utf-8")
    (file := InputFile(path, **options)).validate()
    return file


def values(file, name="a"):
    return [json.loads(each.source)[name] for each in file.documents()]


@pytest.mark.parametrize(
    ("cells", "options", "expected", "warning"),
    [
        ("1,234.5|7|(15)|3-|\N{MINUS SIGN}2|\uff19", {}, [1234.5, 7.0, -15.0, -3.0, -2.0, 9.0], "'(15)' as -15.0"),
        ("1.9|1.10", {}, [1.9, 1.1], "line 3: column a is loaded as numbers, '1.10' as 1.1"),
        ("1.90|1.10", {}, [1.9, 1.1], ""),
        ("555 123 456", {}, [555123456], "line 2: column a is loaded as numbers, '555 123 456' as 555123456"),
        ("1,250,000|830|1'000|2\N{NO-BREAK SPACE}000", {}, [1250000, 830, 1000, 2000], ""),
        ("$9.99|-$1,000|($2)|$-3", {}, [9.99, -1000.0, -2.0, -3.0], "line 2: column a is loaded as numbers, without"),
        ("1.234,5 €|7 €", {"decimal_mark": ","}, [1234.5, 7.0], "without the unit €"),
        ("$1|€2", {}, None, "line 3: column a is loaded as text, because '€2' does not have the unit $"),
        ("1,500|7", {}, None, "'1,500' is ambiguous; add --decimal-mark"),
        ("1,500|7", {"decimal_mark": "."}, [1500, 7], ""),
        ("1,5|2,25", {}, None, "add --decimal-mark ,"),
        ("5 kg|6 kg", {}, None, "'5 kg' is not a number"),
        ("192.168.100.200|10.100.100.100", {"decimal_mark": ","}, None, ""),
        ("01234|+4912345|2²", {}, None, ""),
        ("TRUE|false", {}, [True, False], ""),
        ("01/02/2024|31/01/2024", {}, ["2024-02-01", "2024-01-31"], ""),
        ("1/2/2024 1:05 PM|1/31/2024 12:00 AM", {}, ["2024-01-02T13:05:00", "2024-01-31T00:00:00"], ""),
        ("01/02/2024|03/04/2024", {}, None, "line 2: column a is loaded as text, because '01/02/2024' is ambiguous"),
        ("01/02/2024", {"date_order": "mdy"}, ["2024-01-02"], ""),
        ("13/01/2024|01/13/2024", {}, None, "line 3: column a is loaded as text"),
        (
            "1.2.2024|3 Sept 2024|March 4, 2024|2024/1/5",
            {},
            ["2024-02-01", "2024-09-03", "2024-03-04", "2024-01-05"],
            "",
        ),
        ("2024-01-05 10:00:00.5+02|2024-01", {}, ["2024-01-05T10:00:00.5+02", "2024-01"], ""),
        ("1/31/24", {}, None, "'1/31/24' is not a number, date or boolean"),
        ("2024-01|2024-13", {}, None, "line 3: column a is loaded as text"),
    ],
)
def test_a_column_has_one_reading(tmp_path, cells, options, expected, warning):
    file = opened(tmp_path, "a,b\n" + "".join(f'"{cell}",x\n' for cell in cells.split("|")), **options)
    assert repr(values(file)) == repr(expected or cells.split("|"))
    assert [warning in each for each in file.warnings] == [True] * bool(warning)


def test_another_column_resolves_an_ambiguity(tmp_path):
    file = opened(tmp_path, "a;b;c;d\n01/02/2024;12/31/2024;1.500;0,5\n")
    assert (values(file), values(file, "c"), file.warnings) == (["2024-01-02"], [1500], [])


@pytest.mark.parametrize("notes", ["Report,,\n,,\n", "# Exported: today\n# By: me\n", "Item,,\n", "```csv\n"])
def test_notes_above_the_header_are_skipped(tmp_path, notes):
    assert values(opened(tmp_path, f"{notes}a,b,c\n1,2,3\n4,5,6\n```\n")) == [1, 4]


def test_a_dot_in_another_column_does_not_turn_a_decimal_comma_into_a_thousands_separator(tmp_path):
    file = opened(tmp_path, "a;version\n1,250;0.5\n")
    assert values(file) == ["1,250"]
    assert "add --decimal-mark" in file.warnings[0]


def test_a_header_with_an_unnamed_index_column_is_not_a_note(tmp_path):
    assert values(opened(tmp_path, ",a\nr1,x\nr2,y\n")) == ["x", "y"]


def test_strings_that_the_index_converts_do_not_make_a_field_text(tmp_path):
    first = {"a": 1, "b": 1.5, "c": True, "d": "2024-01-05T10:00:00,5Z", "e": 1}
    lines = [first, {"a": "2", "b": "2.5", "c": "false", "d": "2024-01-05T10", "e": 10**400}, {"a": ""}]
    assert reconcile(opened(tmp_path, "\n".join(map(json.dumps, lines))), [{}]) == {"b": {"type": "double"}}


async def test_a_converted_date_column_matches_the_text_of_its_cells(tmp_path, request):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    request.addfinalizer(indexes.close)
    names = ["stock", "day", "time", "slashed", "count"]
    cells = ["True", "31.01.2024", "2024-01-31 10:00:00", "2024/01/31", "1250"]
    text = f"{','.join(names)}\n{','.join(cells)}\nFalse,01.02.2024,2024-01-31 11:00:00,2024/02/01,2 000\n"
    file = opened(tmp_path, text)
    mappings = {"properties": reconcile(file, [{}])}
    sources = [json.loads(each.source) for each in file.documents()]
    index = await LocalIndex(indexes, "columns", {"mappings": mappings}).load(sources)
    for name, cell in zip(names[1:4], cells[1:4], strict=True):
        page = await index.search({"query": {"term": {name: cell}}})
        assert [hit["_id"] for hit in page["hits"]["hits"]] == ["0"], name
    query = {"query_string": {"query": 'stock:false AND slashed:["2024/02/01" TO *] AND day:>2024-01-31'}}
    assert [hit["_id"] for hit in (await index.search({"query": query}))["hits"]["hits"]] == ["1"]

    again = opened(tmp_path, text)
    assert reconcile(again, [mappings]) == {}
    assert [json.loads(each.source) for each in again.documents()] == sources


def test_a_column_with_decimal_commas_is_mapped_as_double(tmp_path):
    file = opened(tmp_path, "a;b\n7;x\n1,500;y\n")
    assert (values(file), reconcile(file, [{}])["a"]["type"]) == ([7, 1.5], "double")


def test_only_the_write_index_is_mapped():
    old = {"aliases": {"all": {}, "logs": {}}}
    new = {"aliases": {"all": {}, "logs": {"is_write_index": True}}}
    assert [write_index(name, {"old": old, "new": new}) for name in ("logs", "all", "*")] == ["new", "", ""]
    assert [write_index(name, {"old": old}) for name in ("old", "all", "o*")] == ["old", "old", ""]


def test_spaces_are_removed_around_values_but_not_around_ids(tmp_path):
    file = opened(tmp_path, "id,a\nx, y\n x,z \n", id_field="id")
    assert ([each.id for each in file.documents()], values(file)) == (["x", " x"], ["y", "z"])


def test_the_header_line_can_be_given(tmp_path):
    file = opened(tmp_path, "Exported,today\na;b\n1;2\n", header_line=2)
    assert (values(file), file.warnings) == ([1], [])


def test_fields_are_mapped_if_their_first_value_misleads(tmp_path):
    lines = [
        {"a": {"b": 10}, "c": "2024-01", "d": 1, "e": "x", "f": "2024-01-02"},
        {"a": [{"b": 0.5}], "c": "x", "d": "x"},
    ]
    file = opened(tmp_path, "\n".join(map(json.dumps, lines)))
    assert reconcile(file, [{}]) == {"a.b": {"type": "double"}, "c": TEXT_MAPPING, "d": TEXT_MAPPING}
    for mapping in ({"dynamic": "strict"}, {"dynamic_templates": [{}]}):
        assert reconcile(file, [mapping]) == {}
    assert reconcile(file, [{"properties": {"a": {"type": "flat_object"}}}]).keys() == {"c", "d"}
    assert not file.warnings


def test_an_existing_mapping_is_respected(tmp_path):
    file = opened(tmp_path, "a,b,c,d\n10.99,1234567.89,31/01/2024,TRUE\n")
    types = {"a": {"type": "long"}, "b": {"type": "float"}, "c": {"format": "dd/MM/yyyy"}, "d": {"type": "keyword"}}
    assert reconcile(file, [{"properties": types}]) == {}
    assert values(file, "c") + values(file, "d") == ["31/01/2024", "TRUE"]
    assert [each.partition("so searches ")[2] for each in file.warnings] == [
        "treat 10.99 as 10; map it as double",
        "round 1234567.89; map it as double",
    ]


def test_the_index_accepts_every_date_that_is_read():
    pieces = [
        "2024",
        "0000",
        "1",
        "12",
        "31",
        "-",
        "/",
        ".",
        ",",
        " ",
        "T",
        ":30",
        "pm",
        "Z",
        "+02",
        "May",
        "$",
        "(",
        "\u0663",
    ]
    starts = ["", "2024-01-05", "2024-01-05T10:00", "1/5/2024 1:00"]
    generator = random.Random(1)
    dates = 0
    for _ in range(5000):
        cell = generator.choice(starts) + "".join(generator.choices(pieces, k=generator.randrange(5)))
        for value in (read(cell) for read in READERS.values()):
            if isinstance(value, str):
                parse_date(value, DEFAULT_FORMAT)
                dates += 1
    assert dates > 1000


def test_a_semicolon_in_a_value_of_the_only_column_is_not_a_delimiter(tmp_path):
    assert values(opened(tmp_path, "Book title\nA\nB; C\nD\n"), "Book title") == ["A", "B; C", "D"]
