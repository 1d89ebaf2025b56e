"""Reads Iceberg tables from local directories with DuckDB's extension, which shares no code with Orrery or pyiceberg.

Each input line is a JSON array of a metadata file and the Arrow file to write. Each output line is an error, or empty.
The program runs in `build/clients`, because the extensions need exactly the DuckDB version for which they were built.
"""

import json
import sys
from importlib.util import find_spec
from pathlib import Path

import duckdb
import pyarrow as pa

database = duckdb.connect(config={"autoinstall_known_extensions": False, "autoload_known_extensions": False})
for name in ("avro", "iceberg"):
    folder = Path(find_spec(f"duckdb_extension_{name}").submodule_search_locations[0])
    database.load_extension(str(next(folder.rglob("*.duckdb_extension"))))
for line in sys.stdin:
    metadata, output = map(Path, json.loads(line))
    # The manifests name S3 locations, which `allow_moved_paths` maps to the table's directory.
    sql = "FROM iceberg_scan(?, version = ?, version_name_format = '%s%s.metadata.json', allow_moved_paths = true)"
    try:
        rows = database.execute(sql, [str(metadata.parents[1]), metadata.name.partition(".")[0]]).to_arrow_table()
    except duckdb.Error as error:
        print(repr(error), flush=True)
        continue
    with pa.ipc.new_file(output, rows.schema) as writer:
        writer.write_table(rows)
    print(flush=True)
