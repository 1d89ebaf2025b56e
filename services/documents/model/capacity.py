"""Consumed capacity, which is reported on request and never enforced."""

from collections.abc import Iterable
from math import ceil
from typing import Any, NamedTuple

from services.documents.model.items import decode_image, stored_size
from services.documents.model.keys import ID_BYTES
from services.documents.model.tables import Table, index_changes

READ_UNIT_BYTES = 4096
WRITE_UNIT_BYTES = 1024
ON_DEMAND_PARTITIONS = 4
"""The number of partitions with which DynamoDB creates an on-demand table or index."""
Usage = dict[str | None, float]
"""Capacity units by index name. None stands for the table itself."""


class TableUsage(NamedTuple):
    """The units that an operation consumed in a table, with the name or ARN by which the request named the table."""

    name: str
    table: Table
    units: Usage


def read_units(size: int, *, consistent: bool) -> float:
    """Returns the capacity units of a read of `size` bytes."""
    units = max(1, ceil(size / READ_UNIT_BYTES))
    return float(units) if consistent else units / 2


def scan_units_min(table: Table, first_key: bytes, last_key: bytes, *, consistent: bool) -> float:
    """Returns the minimum capacity units of a scan, which pays for a read of each partition that it visits."""
    count = ON_DEMAND_PARTITIONS if table.throughput is None else 1
    # The partitions divide the values of the first byte after the table's ID equally.
    first = first_key[ID_BYTES] * count // 256
    last = last_key[ID_BYTES] * count // 256
    return (last - first + 1) * read_units(0, consistent=consistent)


def _write_units(size: int) -> float:
    return float(max(1, ceil(size / WRITE_UNIT_BYTES)))


def write_usage(table: Table, old: bytes | None, new: bytes | None) -> Usage:
    """Returns the capacity units that a write consumes in the table and its indexes."""
    usage: Usage = {None: _write_units(max(stored_size(old), stored_size(new)))}
    if not table.indexes:
        return usage
    before = decode_image(old)
    after = decode_image(new)
    for index in table.indexes:
        if changes := index_changes(table, index, before, after):
            usage[index.name] = sum(_write_units(stored_size(entry)) for _, entry in changes)
    return usage


def consumed_capacity(mode: str, usages: Iterable[TableUsage], transaction: str = "") -> list[dict[str, Any]]:
    """Returns one `ConsumedCapacity` object per table.

    `transaction` is `Read` or `Write` for a transaction, which consumes twice the units and also reports their kind.
    """
    factor = 1
    members = ["CapacityUnits"]
    if transaction:
        factor = 2
        members.append(f"{transaction}CapacityUnits")
    reports: dict[str, dict[str, Any]] = {}
    for table_name, table, usage in usages:
        report = reports.setdefault(table_name, {"TableName": table_name})
        for name, units in usage.items():
            consumed = dict.fromkeys(members, units * factor)
            _add_units(report, consumed)
            if mode != "INDEXES":
                continue
            part = report.setdefault("Table", dict.fromkeys(members, 0.0))
            index = None if name is None else table.index(name)
            if index is not None:
                group_name = "LocalSecondaryIndexes" if index.is_local else "GlobalSecondaryIndexes"
                group = report.setdefault(group_name, {})
                part = group.setdefault(name, {})
            _add_units(part, consumed)
    return list(reports.values())


def total_capacity(reports: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Returns the sums of `ConsumedCapacity` objects, one per table."""
    totals: dict[str, dict[str, Any]] = {}
    for report in reports:
        _add_units(totals.setdefault(report["TableName"], {}), report)
    return list(totals.values())


def _add_units(total: dict[str, Any], report: dict[str, Any]) -> None:
    for name, value in report.items():
        if isinstance(value, dict):
            _add_units(total.setdefault(name, {}), value)
        elif isinstance(value, str):
            total[name] = value
        else:
            total[name] = total.get(name, 0.0) + value
