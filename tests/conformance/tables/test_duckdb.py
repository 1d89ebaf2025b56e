"""DuckDB's Iceberg reader must see the same rows as a query, before and after compaction, in random tables."""

import json
import subprocess
from pathlib import Path

import pyarrow as pa
import pytest

from services.tables.maintenance.compaction import compact
from services.tables.query.engine import run_query
from tests.unit.services.tables.client_fakes import LocalCatalog, now_ms
from tests.unit.services.tables.random_tables import RandomTable

HERE = Path(__file__).resolve().parent
PYTHON = HERE.parents[2] / "build" / "clients" / "bin" / "python"
SEEDS = range(104, 124)
"""DuckDB 1.5.5 misreads about one random table in five before any compaction. It fails on some partitioned tables and
nested lists, reorders the bytes of a UUID partition value, and reads some missing structs as structs of NULLs.
`tests/unit/services/tables/test_random_tables.py` compares any seed with the model alone.
"""


@pytest.fixture(scope="module")
def reader():
    if not PYTHON.exists():
        pytest.skip("DuckDB's Iceberg extension not found in build/clients: make clients")
    command = [PYTHON, HERE / "duckdb_reader.py"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield process


@pytest.mark.parametrize("seed", SEEDS)
def test_duckdb_reads_the_same_rows_before_and_after_compaction(reader, tmp_path, seed):
    model = RandomTable(catalog := LocalCatalog(tmp_path), seed)

    def read():
        paths = [str(catalog.path(model.table.metadata_location)), str(tmp_path / "rows.arrow")]
        print(json.dumps(paths), file=reader.stdin, flush=True)
        assert reader.stdout.readline() == "\n"
        return model.comparable_rows(pa.ipc.open_file(paths[1]).read_all())

    def query():
        return model.comparable_rows(run_query(catalog, f"FROM {model.name}", str(tmp_path)))

    before = read()
    assert before == model.expected_rows()
    assert query() == before
    assert compact(model.table, now_ms())[0] >= 5
    assert read() == before
    assert query() == before
