"""Jaeger v2.20.0, commit 798e4b0f.

The templates are those of internal/storage/elasticsearch/esclient/index_templates, and the queries those of
internal/storage/v2/elasticsearch/tracestore/core/{reader,service_operation,summary}.go.
"""

from tests.conformance.search.applications.model import Application, Search, typed

_SPANS = "jaeger-span-2025-03-01"
_SERVICES = "jaeger-service-2025-03-01"
_PARAMETERS = "ignore_unavailable=true&rest_total_hits_as_int=true"
_START_MS = 1_740_823_200_000


def _keywords(names):
    return typed("keyword", names, ignore_above=256)


def _nested(properties):
    return {"type": "nested", "dynamic": False, "properties": properties}


def _template(kind, properties, **paths):
    paths = {"span_tags_map": "tag.*", "process_tags_map": "process.tag.*", **paths}
    rules = [{name: {"mapping": _keywords("tag")["tag"], "path_match": path}} for name, path in paths.items()]
    settings = {"number_of_shards": 5, "number_of_replicas": 1}
    settings |= {"mapping.nested_fields.limit": 50, "requests.cache.enable": True}
    return {
        "index_patterns": f"*jaeger-{kind}-*",
        "settings": {f"index.{key}": value for key, value in settings.items()},
        "mappings": {"dynamic_templates": rules, "properties": properties},
    }


_TAGS = _nested(_keywords("key value type"))
_SPAN_FIELDS = {
    **_keywords("traceID parentSpanID spanID operationName"),
    **typed("long", "startTime duration"),
    **typed("integer", "flags"),
    **typed("object", "tag scopeTag"),
    "startTimeMillis": {"type": "date", "format": "epoch_millis"},
    "logs": _nested({"timestamp": {"type": "long"}, "fields": _TAGS}),
    "process": {"properties": _keywords("serviceName") | typed("object", "tag") | {"tags": _TAGS}},
    "references": _nested(_keywords("refType traceID spanID traceState") | typed("integer", "flags") | {"tags": _TAGS}),
    "tags": _TAGS,
    "scopeTags": _TAGS,
}
_OPERATIONS = [("frontend", "GET /cart"), ("cart", "load"), ("redis", "HGETALL"), ("cart", "price")]


def _span(n):
    service, operation = _OPERATIONS[n % 4]
    start_ms = _START_MS + 100 * n
    trace = f"{n // 4 + 1:016x}"
    status = {"key": "http.status_code", "type": "int64", "value": (200, 404, 503)[n % 3]}
    url = {"key": "http.url", "type": "string", "value": f"http://shop.example/cart/{n % 5}"}
    event = {"timestamp": 1000 * start_ms, "fields": [{"key": "event", "type": "string", "value": "cache miss"}]}
    return {
        "traceID": trace,
        "spanID": f"{n:016x}",
        "operationName": operation,
        "references": [{"refType": "CHILD_OF", "traceID": trace, "spanID": f"{n - 1:016x}"}] if n % 4 else None,
        "startTime": 1000 * start_ms,
        "startTimeMillis": start_ms,
        "duration": 700 * n,
        "tags": [status, url, *[{"key": "error", "type": "bool", "value": True}] * (n % 3 == 2)],
        "logs": [event] if n % 8 == 1 else None,
        "process": {"serviceName": service, "tags": [{"key": "host.name", "type": "string", "value": f"node-{n % 3}"}]},
    }


def _tag(key, value):
    def nested(path):
        must = [{"match": {f"{path}.key": {"query": key}}}, {"regexp": {f"{path}.value": {"value": value}}}]
        return {"nested": {"path": path, "query": {"bool": {"must": must}}}}

    fields = [f"{path}.{key.replace('.', '@')}" for path in ("tag", "process.tag")]
    objects = [{"bool": {"must": {"regexp": {field: {"value": value}}}}} for field in fields]
    return {"bool": {"should": [*objects, *map(nested, ("tags", "process.tags", "logs.fields"))]}}


_HOUR = {"range": {"startTimeMillis": {"gte": _START_MS, "lte": _START_MS + 3_600_000}}}


def _aggregate(index, name, aggregation, query=None):
    body = {"size": 0, "aggregations": {name: aggregation}} | ({"query": query} if query else {})
    return Search(f"/{index},{index[:-1]}2/_search?{_PARAMETERS}", body)


def _find(service, *must, size=20):
    terms = {"field": "traceID", "order": [{"startTime": "desc"}], "size": size}
    query = {"bool": {"must": [_HOUR, {"match": {"process.serviceName": {"query": service}}}, *must]}}
    latest = {"startTime": {"max": {"field": "startTime"}}}
    return _aggregate(_SPANS, "traceIDs", {"terms": terms, "aggregations": latest}, query)


def _get_trace(number):
    body = {"query": {"bool": {"must": [{"term": {"traceID": f"{number:016x}"}}, _HOUR]}}, "size": 10_000}
    body |= {
        "sort": [{"startTime": {"order": "asc"}}],
        "search_after": [1000 * (_START_MS - 1)],
        "track_total_hits": True,
    }
    return [{"ignore_unavailable": True, "index": _SPANS}, body]


_ERRORS = {"filter": _tag("error", "true")}
_ROOT = {
    "size": 1,
    "sort": [{"startTime": {"order": "asc"}}],
    "_source": {"includes": ["process.serviceName", "operationName"]},
}
SUMMARIES = _aggregate(
    _SPANS,
    "trace_summaries",
    {
        "terms": {"field": "traceID", "order": [{"max_start": "desc"}], "size": 1},
        "aggregations": {
            "error_count": _ERRORS,
            "max_end": {"max": {"script": {"source": "doc['startTime'].value + doc['duration'].value"}}},
            "max_start": {"max": {"field": "startTime"}},
            "min_start": {"min": {"field": "startTime"}},
            "root_span": {
                "filter": {"bool": {"must_not": {"exists": {"field": "parentSpanID"}}}},
                "aggregations": {"root_hit": {"top_hits": _ROOT}},
            },
            "services": {
                "terms": {"field": "process.serviceName", "size": 1000},
                "aggregations": {"service_errors": _ERRORS},
            },
        },
    },
    {"bool": {"must": [{"terms": {"traceID": [f"{1:016x}"]}}, _HOUR]}},
)
"""If the server reports that it cannot execute this request's script, Jaeger loads the traces instead."""
APPLICATION = Application(
    {
        "/_template/jaeger-span": _template("span", _SPAN_FIELDS, scope_tags_map="scopeTag.*"),
        "/_template/jaeger-service": _template("service", _keywords("serviceName operationName")),
    },
    {
        _SPANS: {str(n): _span(n) for n in range(32)},
        _SERVICES: {str(n): {"serviceName": own, "operationName": name} for n, (own, name) in enumerate(_OPERATIONS)},
    },
    {
        "services": _aggregate(_SERVICES, "distinct_services", {"terms": {"field": "serviceName", "size": 10_000}}),
        "operations": _aggregate(
            _SERVICES,
            "distinct_operations",
            {"terms": {"field": "operationName", "size": 10_000}},
            {"term": {"serviceName": "cart"}},
        ),
        "latest_traces": _find("frontend", size=5),
        "by_operation_and_duration": _find(
            "cart",
            {"match": {"operationName": {"query": "price"}}},
            {"range": {"duration": {"gte": 5000, "lte": 15_000}}},
        ),
        "by_error": _find("redis", _tag("error", "true")),
        "by_pattern": _find("frontend", _tag("http.status_code", "[45].*")),
        "by_url": _find("cart", _tag("http.url", "http://shop.example/cart/3")),
        "by_process_tag_and_log": _find("cart", _tag("host.name", "node-1"), _tag("event", "cache miss")),
        "get_traces": Search("/_msearch", _get_trace(1) + _get_trace(6)),
    },
)
