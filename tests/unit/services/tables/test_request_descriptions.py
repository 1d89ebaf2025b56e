"""The descriptions of Iceberg requests in the pipeline, and the metrics that are computed from them."""

import pytest

from cluster.users.records import Grant
from services.tables.metadata.documents import REQUEST_VALUES_MAX
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.tables.local_catalog import SCHEMA, TABLES, LocalCatalog, commit
from tests.unit.services.tables.test_rest import log_in

T, U = ({"namespace": ["db"], "name": name} for name in "tu")
TRANSACTION = {"table-changes": [commit() | {"identifier": each} for each in (T, U)]}
MISSING = "NoSuchTableException"
INVALID = "BadRequestException"
UNSUPPORTED = "UnsupportedOperationException"


@pytest.mark.parametrize(
    ("request_line", "body", "summary", "is_write", "label"),
    [
        ("GET config", b"", ("getConfig", [], "ok", ""), False, "get_config"),
        ("GET namespaces?parent=db", b"", ("listNamespaces", ["db"], "ok", ""), False, "list_namespaces"),
        ("GET namespaces/db", b"", ("loadNamespaceMetadata", ["db"], "ok", ""), False, "load_namespace"),
        (
            "POST namespaces",
            {"namespace": ["a", "b"]},
            ("createNamespace", ["a.b"], "ok", ""),
            True,
            "create_namespace",
        ),
        ("POST namespaces/db/properties", {}, ("updateProperties", ["db"], "ok", ""), True, "update_namespace"),
        (f"POST {TABLES}", {"name": "u", "schema": SCHEMA}, ("createTable", ["db.u"], "ok", ""), True, "create_table"),
        (f"POST {TABLES}", b"[" * 5000, ("createTable", ["db"], "rejected", INVALID), True, "create_table"),
        (f"POST {TABLES}", b'{"name":"\xff"}', ("createTable", ["db"], "rejected", INVALID), True, "create_table"),
        (f"GET {TABLES}/u", b"", ("loadTable", ["db.u"], "rejected", MISSING), False, "load_table"),
        (f"HEAD {TABLES}/t", b"", ("tableExists", ["db.t"], "ok", ""), False, "table_exists"),
        (f"POST {TABLES}/t", commit(), ("updateTable", ["db.t"], "ok", ""), True, "commit_table"),
        (f"POST {TABLES}/t/metrics", {}, ("reportMetrics", ["db.t"], "ok", ""), False, "report_metrics"),
        (
            "POST tables/rename",
            {"source": T, "destination": U},
            ("renameTable", ["db.t", "db.u"], "ok", ""),
            True,
            "rename_table",
        ),
        (
            "POST transactions/commit",
            TRANSACTION,
            ("commitTransaction", ["db.t", "db.u"], "rejected", MISSING),
            True,
            "commit_transaction",
        ),
        (
            "POST transactions/commit",  # A body with too many values is not decoded before authentication either.
            {"table-changes": [{"identifier": T}, *[{}] * REQUEST_VALUES_MAX]},
            ("commitTransaction", [], "rejected", INVALID),
            True,
            "commit_transaction",
        ),
        ("HEAD config", b"", ("unknown", ["HEAD /v1/config"], "rejected", UNSUPPORTED), False, "unknown"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_request_is_described_and_counted(request_line, body, summary, is_write, label):
    rest = LocalCatalog()
    await rest.create()
    rest.start_api()
    recorder = Recorder(rest.pipeline)
    status, _ = await rest.call(*request_line.split(), body)
    assert recorder.summary() == [summary]
    assert recorder.requests[0].operation.is_write == is_write
    sample = rest.metrics.get_sample_value
    assert sample("orrery_tables_requests_total", {"operation": label, "status": str(status)}) == 1


@pytest.mark.parametrize(
    ("authorization", "status", "message"),
    [
        (None, 403, "User ann needs the read grant on namespace db"),
        ("", 401, "Credentials are required"),
        ("Bearer wrong", 401, "Authentication failed"),
    ],
)
async def test_a_denial_names_the_table_and_is_audited_once(caplog, authorization, status, message):
    rest = LocalCatalog()
    log_in(rest, Grant("tables", ("write",)))
    recorder = Recorder(rest.pipeline)
    headers = {} if authorization is None else {"authorization": authorization}
    error = (await rest.call("GET", f"{TABLES}/t", **headers))[1]["error"]
    assert (error["code"], error["message"]) == (status, message)
    assert recorder.summary() == [("loadTable", ["db.t"], "denied", error["type"])]
    assert sum(hasattr(each, "audit") for each in caplog.records) == 1
