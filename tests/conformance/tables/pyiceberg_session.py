"""A pyiceberg program that has no settings but the variables of `orrery env`."""

import pyarrow as pa
import pytest
from pyiceberg.catalog import load_catalog
from pyiceberg.exceptions import CommitFailedException, NamespaceNotEmptyError, ServiceUnavailableError
from pyiceberg.types import LongType

from tests.conformance.clusters import wait_for

WAIT_S_MAX = 200
ROWS = pa.table({"id": [1, 2], "city": ["Oslo", "Lima"]})


def is_writable(catalog):
    try:
        catalog.create_namespace_if_not_exists("shop.north europe")
        catalog.create_table_if_not_exists("shop.probe", ROWS.schema)
    except ServiceUnavailableError:
        return False
    return True


def main():
    catalog = load_catalog()
    assert not [name for name in catalog.properties if "key" in name], "the catalog must not hand out credentials"
    wait_for("the catalog accepts writes", lambda: is_writable(catalog), WAIT_S_MAX)
    assert catalog.list_namespaces("shop") == [("shop", "north europe")]

    name = ("shop", "north europe", "orders")
    with catalog.create_table_transaction(name, ROWS.schema, properties={"commit.retry.num-retries": "0"}) as creation:
        creation.append(ROWS)
    table, stale = catalog.load_table(name), catalog.load_table(name)
    first = table.current_snapshot().snapshot_id
    with table.update_spec() as spec:
        spec.add_identity("city")
    table.append(ROWS)
    with pytest.raises(CommitFailedException):
        stale.append(ROWS)
    with table.update_schema() as schema:
        schema.add_column("total", LongType())
    table.manage_snapshots().create_tag(first, "first").commit()

    table = catalog.rename_table(name, "shop.orders")
    assert (
        table.scan(row_filter="city = 'Oslo'").to_arrow().to_pylist() == [{"id": 1, "city": "Oslo", "total": None}] * 2
    )
    assert table.scan(snapshot_id=table.refs()["first"].snapshot_id).to_arrow().num_rows == 2
    with pytest.raises(NamespaceNotEmptyError):
        catalog.drop_namespace("shop")

    files = [table.metadata_location, *(task.file.file_path for task in table.scan().plan_files())]
    catalog.purge_table("shop.orders")
    assert catalog.list_tables("shop") == [("shop", "probe")]
    wait_for("the files are deleted", lambda: not any(table.io.new_input(f).exists() for f in files), WAIT_S_MAX, 0.3)


if __name__ == "__main__":
    main()
