"""Temporal v1.31.2, commit 19a77430.

The template is that of schema/elasticsearch/visibility/versioned/v14. The queries are those of
common/persistence/visibility/store/{elasticsearch/visibility_store.go,query/converter_legacy.go}.
"""

from tests.conformance.search.applications.model import Application, Search, typed

_INDEX = "temporal_visibility_v1_dev"
_KEYWORDS = (
    "NamespaceId WorkflowId RunId WorkflowType ExecutionStatus TaskQueue BatcherNamespace BatcherUser BinaryChecksums "
    "BuildIds ParentWorkflowId ParentRunId RootWorkflowId RootRunId TemporalNamespaceDivision TemporalChangeVersion "
    "TemporalScheduledById TemporalPauseInfo TemporalWorkerDeploymentVersion TemporalWorkflowVersioningBehavior "
    "TemporalWorkerDeployment TemporalReportedProblems TemporalUsedWorkerDeploymentVersions TemporalKeyword01 "
    "TemporalKeyword02 TemporalKeyword03 TemporalKeyword04 TemporalLowCardinalityKeyword01 TemporalKeywordList01 "
    "TemporalKeywordList02"
)
_TEMPLATE = {
    "order": 0,
    "index_patterns": ["temporal_visibility_v1*"],
    "settings": {
        "index": {"number_of_shards": "1", "number_of_replicas": "0", "auto_expand_replicas": "0-2"}
        | {"search.idle.after": "365d", "sort.field": ["CloseTime", "StartTime", "RunId"]}
        | {"sort.order": ["desc"] * 3, "sort.missing": ["_first"] * 3}
    },
    "mappings": {
        "dynamic": "false",
        "properties": {
            **typed("keyword", _KEYWORDS),
            **typed("date_nanos", "StartTime ExecutionTime CloseTime TemporalScheduledStartTime"),
            **typed("date_nanos", "TemporalDatetime01 TemporalDatetime02"),
            **typed("long", "ExecutionDuration HistoryLength StateTransitionCount HistorySizeBytes TemporalInt01"),
            **typed("long", "TemporalInt02 TemporalExternalPayloadSizeBytes TemporalExternalPayloadCount"),
            **typed("boolean", "TemporalSchedulePaused TemporalBool01 TemporalBool02"),
            **typed("scaled_float", "TemporalDouble01 TemporalDouble02", scaling_factor=10_000),
        },
    },
    "aliases": {},
}


def _time(second, nanos):
    return f"2025-03-01T10:00:{second:02}.{nanos:09}Z"


def _execution(n):
    status = ("Running", "Completed", "Completed", "Failed")[n % 4]
    source = {"NamespaceId": "other" if n == 7 else "default", "WorkflowId": f"order-{n}", "RunId": f"run-{n}"}
    source |= {"WorkflowType": ("Ship", "Bill", "Refund")[n % 3], "ExecutionStatus": status, "TaskQueue": "main"}
    source |= {"StartTime": _time(n // 8, 100 + n), "BuildIds": ["unversioned", f"build:{n % 2}"], "Memo": "AAEC"}
    if status != "Running":
        source |= {"CloseTime": _time(30, 999 - n // 3), "ExecutionDuration": n * 10**9, "TemporalDouble01": n / 8}
    return source | ({"TemporalNamespaceDivision": "TemporalScheduler"} if n == 12 else {})


def _query(condition=None, **more):
    namespace = {"term": {"NamespaceId": "default"}}
    must_not = {"exists": {"field": "TemporalNamespaceDivision"}}
    return {"bool": {"filter": [namespace, condition] if condition else namespace, "must_not": must_not, **more}}


def _list(condition=None, size=1000, **more):
    sort = [{name: {"missing": "_first", "order": "desc"}} for name in ("CloseTime", "StartTime")]
    body = {"query": _query(condition, **more), "size": size, "sort": sort, "track_total_hits": False}
    return Search(f"/{_INDEX}/_search", body)


def _where(condition):
    return _list({"bool": {"filter": condition}})


def _range(name, lower=None, upper=None, *, include_upper=True):
    return {"range": {name: {"from": lower, "include_lower": True, "include_upper": include_upper, "to": upper}}}


def _before(name, time):
    return _range(name, upper=time, include_upper=False)


def _next_page(*alternatives):
    return _list(size=5, minimum_should_match="1", should=[{"bool": each} for each in alternatives])


_IS_CLOSED = {"exists": {"field": "CloseTime"}}
APPLICATION = Application(
    {"/_template/temporal_visibility_v1_template": _TEMPLATE, f"/{_INDEX}": None},
    {_INDEX: {f"order-{n}~run-{n}": _execution(n) for n in range(24)}},
    {
        "list": _list(),
        "first_page": _list(size=5),
        "page_after_running": _next_page(
            {"filter": _IS_CLOSED}, {"filter": _before("StartTime", _time(0, 104)), "must_not": _IS_CLOSED}
        ),
        "page_after_closed": _next_page(
            {"filter": _before("CloseTime", _time(30, 996))},
            {"filter": [{"term": {"CloseTime": _time(30, 996)}}, _before("StartTime", _time(1, 110))]},
        ),
        "equal": _where({"term": {"WorkflowId": "order-5"}}),
        "in": _where({"terms": {"ExecutionStatus": ["Running", "Failed"]}}),
        "starts_with": _where({"prefix": {"WorkflowId": "order-1"}}),
        "between": _where(_range("StartTime", _time(0, 103), _time(1, 109))),
        "is_null": _list({"bool": {"must_not": _IS_CLOSED}}),
        "or": _list({"bool": {"should": [_range("TemporalDouble01", 2.25), {"match": {"BuildIds": "build:0"}}]}}),
        "count": Search(
            f"/{_INDEX}/_count", {"query": _query({"bool": {"filter": _range("ExecutionDuration", 10**10)}})}
        ),
        "count_by_status": Search(
            f"/{_INDEX}/_search",
            {"query": _query(), "size": 0, "track_total_hits": False}
            | {"aggregations": {"ExecutionStatus": {"terms": {"field": "ExecutionStatus"}}}},
        ),
    },
)
