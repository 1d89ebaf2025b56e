"""Targets for Prometheus (HTTP service discovery): `GET /v1/sd/prometheus`.

    scrape_configs:
      - job_name: orrery
        http_sd_configs: [{url: "http://127.0.0.1:8500/v1/sd/prometheus?port=admin"}]
        relabel_configs:
          - {source_labels: [__meta_orrery_service], target_label: service}
          - {source_labels: [__meta_orrery_node], target_label: node}

An instance often serves metrics on a separate port. `port=NAME` takes the target from the `host:port` in the metadata
key NAME, and omits instances without that key. Every Orrery process has the key `admin`.

| parameter | selects |
|---|---|
| `port` | the target from this metadata key; by default, the instance's own address and port |
| `service` | only these services (repeatable) |
| `tag` | only instances with all of these tags (repeatable) |
| `passing` | only passing instances, so unhealthy ones are not scraped at all |
| `label` | only these labels, named without the prefix `__meta_orrery_` (repeatable) |

Each instance is a separate target group, because a group has one set of labels: `__meta_orrery_service`, `_service_id`,
`_node`, `_address`, `_port`, `_tags` (enclosed in commas, as with Consul), `_health`, `_metadata_<key>` and
`_node_metadata_<key>`.
"""

import re
from collections.abc import Mapping, Sequence
from functools import partial
from urllib.parse import parse_qs

from net.http import HttpError, Request, Response
from net.http.address import is_wildcard_address, join_address, split_address
from services.registry.api.consul.fields import Json
from services.registry.api.consul.reads import JSON, LazyItems, ReadResponder
from services.registry.domain import Health
from services.registry.interface import Endpoint, WatchTopic, WatchTopicKind

PATH = "/v1/sd/prometheus"
PARAMETERS_MAX = 64

_PREFIX = "__meta_orrery_"
_NOT_IN_NAMES = re.compile(r"[^a-zA-Z0-9_]")
_KNOWN = frozenset({"port", "service", "tag", "passing", "label"})
_FIXED_LABELS = ("service", "service_id", "node", "address", "port", "tags", "health")
_METADATA_PREFIXES = ("metadata_", "node_metadata_")


class PrometheusDiscovery:
    """Serves Prometheus HTTP service discovery requests for scrape targets."""

    def __init__(self, reading: ReadResponder) -> None:
        self._reading = reading

    async def __call__(self, request: Request) -> Response:
        """Serves Prometheus HTTP service discovery. Raises HttpError, after which Prometheus keeps its old targets."""
        if not self._reading.catalogue.is_ready:
            raise HttpError(503, "the registry has not loaded its data from kv yet")
        parameters = _parse_parameters(request.query)
        make = partial(self._target_groups, parameters)
        _, body = await self._reading.cached_body(
            WatchTopic(WatchTopicKind.ALL), (PATH, request.query), make, pretty=False
        )
        return Response(200, body, JSON)

    def _target_groups(self, parameters: Mapping[str, Sequence[str]]) -> LazyItems:
        catalogue = self._reading.catalogue
        port_name = parameters.get("port", ("",))[0]
        services = parameters.get("service") or sorted(catalogue.services())
        tags = parameters.get("tag", ())
        passing_only = parameters.get("passing", ("false",))[0] not in ("false", "0")
        selected = [_PREFIX + name for name in parameters.get("label", ())]

        def target_group(endpoint: Endpoint) -> dict[str, Json] | None:
            if passing_only and endpoint.health is not Health.PASSING:
                return None
            target = _scrape_address(endpoint, port_name)
            if not target or not all(tag in endpoint.instance.tags for tag in tags):
                return None
            labels = _target_labels(endpoint)
            if selected:
                labels = {name: labels[name] for name in selected if name in labels}
            return {"targets": [target], "labels": labels}

        endpoints = [endpoint for service in dict.fromkeys(services) for endpoint in catalogue.endpoints(service)]
        return LazyItems(map(target_group, endpoints))


def find_services(request: Request, _: Mapping[str, str]) -> Sequence[str]:
    """Returns the services that a request selects. Raises HttpError."""
    return _parse_parameters(request.query).get("service", ())


def _parse_parameters(query: str) -> Mapping[str, Sequence[str]]:
    try:
        parameters = parse_qs(query, keep_blank_values=True, max_num_fields=PARAMETERS_MAX) if query else {}
    except ValueError:
        raise HttpError(400, f"more than {PARAMETERS_MAX} query parameters") from None
    unknown = sorted(parameters.keys() - _KNOWN)
    if unknown:
        raise HttpError(400, f"unknown parameter {unknown[0]!r}; there are: {', '.join(sorted(_KNOWN))}")
    for name in parameters.get("label", ()):
        if name not in _FIXED_LABELS and not name.startswith(_METADATA_PREFIXES):
            known = ", ".join((*_FIXED_LABELS, *(f"{prefix}KEY" for prefix in _METADATA_PREFIXES)))
            raise HttpError(400, f"unknown label {name!r}; there are: {known}")
    return parameters


def _scrape_address(endpoint: Endpoint, port_name: str) -> str:
    """Returns an instance's scrape address, or an empty string if it has none."""
    if not port_name:
        return join_address(endpoint.address, endpoint.instance.port) if endpoint.address else ""
    try:
        host, port = split_address(endpoint.instance.metadata.get(port_name, ""))
    except ValueError:
        return ""
    # A wildcard listen address is replaced by the instance's address.
    return join_address(endpoint.address if is_wildcard_address(host) else host, port)


def _target_labels(endpoint: Endpoint) -> dict[str, Json]:
    instance = endpoint.instance
    node = endpoint.node
    labels: dict[str, Json] = {
        _PREFIX + "service": instance.service,
        _PREFIX + "service_id": instance.id,
        _PREFIX + "node": node.name,
        _PREFIX + "address": endpoint.address,
        _PREFIX + "port": str(instance.port),
        _PREFIX + "tags": f",{','.join(instance.tags)}," if instance.tags else "",
        _PREFIX + "health": endpoint.health.value,
    }
    for key, value in node.metadata.items():
        labels[f"{_PREFIX}node_metadata_{_NOT_IN_NAMES.sub('_', key)}"] = value
    for key, value in instance.metadata.items():
        labels[f"{_PREFIX}metadata_{_NOT_IN_NAMES.sub('_', key)}"] = value
    return labels
