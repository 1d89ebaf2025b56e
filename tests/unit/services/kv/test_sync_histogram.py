"""Tests the metric of WAL sync durations."""

import pytest
from prometheus_client import CollectorRegistry, exposition, parser
from prometheus_client.openmetrics import exposition as openmetrics_exposition
from prometheus_client.openmetrics import parser as openmetrics_parser

from services.kv.metrics import register_sync_histogram


@pytest.mark.parametrize(("writer", "reader"), [(exposition, parser), (openmetrics_exposition, openmetrics_parser)])
def test_the_creation_time_is_valid_in_both_formats(writer, reader):
    registry = CollectorRegistry()
    register_sync_histogram(registry, 7.0)(0.001)
    families = reader.text_string_to_metric_families(writer.generate_latest(registry).decode())
    values = {sample.name: sample.value for family in families for sample in family.samples}
    assert values["etcd_disk_wal_fsync_duration_seconds_created"] == 7
