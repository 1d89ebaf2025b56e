"""Finds scrape targets in the settings, in the gossip membership, and through the registry's `/v1/sd/prometheus`.

| instance metadata | effect |
|---|---|
| `admin` | the instance is an Orrery process: it is scraped at this address, with `job="orrery"` |
| `metrics` | the `host:port` to scrape instead of the instance's own, or `off` |
| `metrics_path` | the path; by default `/metrics` |
| `metrics_scheme` | `http` or `https` |
"""

import ssl
from collections.abc import Iterable, Sequence
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from net.bearer import default_headers
from net.http.address import join_address
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.http.url import parse_url
from runtime import Net
from runtime.decode_errors import DECODE_ERRORS
from services.telemetry.scrape.config import parse_static_target
from services.telemetry.series import Labels
from services.telemetry.tsdb.labels import labels_size_bytes, make_labels

TARGETS_MAX = 1000
TARGET_BYTES_MAX = 4096
"""Maximum size of a target's labels and URL. With TARGETS_MAX, it keeps `SetTargets` within the limit of a command."""
RESPONSE_BYTES_MAX = 16 << 20
TIMEOUT_S = 2.0
ORRERY_JOB = "orrery"
_REGISTRY_ALIAS = "consul"
"""The second name under which each registry process registers itself."""
_PREFIX = "__meta_orrery_"
_METRICS_KEY = _PREFIX + "metadata_metrics"
_METADATA_KEYS = ("admin", "metrics", "metrics_path", "metrics_scheme")
_LABELS = ("service", "service_id", "node", *(f"metadata_{key}" for key in _METADATA_KEYS))
"""The labels that are requested. An instance's tags and other metadata can have 256 KiB."""


class _TargetGroup(msgspec.Struct):
    targets: list[str]
    labels: dict[str, str]


class DiscoveredTargets(NamedTuple):
    """The result of a service discovery."""

    urls: dict[Labels, str]
    """The URL of each target, by its labels."""
    is_complete: bool
    """False if a response exceeded RESPONSE_BYTES_MAX, so that the instances at its end are missing."""
    oversized: list[str]
    """The services of the instances that were omitted for exceeding TARGET_BYTES_MAX."""


def is_oversized(labels: Labels, url: str) -> bool:
    """Returns whether a target exceeds TARGET_BYTES_MAX."""
    return labels_size_bytes(labels) + len(url.encode()) > TARGET_BYTES_MAX


def static_targets(texts: Iterable[str]) -> dict[Labels, str]:
    """Returns the URL of each target in the settings, by its labels."""
    targets = {}
    for job, url in map(parse_static_target, texts):
        labels = make_labels([("job", job), ("instance", join_address(url.host, url.port))])
        targets[labels] = f"{url.scheme}://{url.authority}{url.target}"
    return targets


def process_targets(processes: Iterable[tuple[str, str, str]], scheme: str) -> dict[Labels, str]:
    """Returns the targets that the registry would list for Orrery's processes, given as (service, node, address)."""
    targets = {}
    for service, node, address in processes:
        labels = make_labels({"job": ORRERY_JOB, "instance": address, "service": service, "node": node}.items())
        url = f"{scheme}://{address}/metrics"
        if not is_oversized(labels, url):
            targets[labels] = url
    return targets


async def discover_targets(net: Net, registries: Sequence[str], tls: ssl.SSLContext | None) -> DiscoveredTargets:
    """Returns the targets of the first registry that responds. Raises FetchFailed."""
    scheme = "http" if tls is None else "https"
    failure = "no registry process is known"
    for address in registries:
        try:
            url = f"{scheme}://{address}/v1/sd/prometheus"
            # The admin ports are requested last, so that they include a process that registers between the requests.
            groups, is_complete = await _fetch_target_groups(net, url, "", tls)
            for port in ("admin", "metrics"):
                is_needed = port == "admin" or not is_complete or _has_metrics_address(groups)
                if is_needed:
                    preferred, has_all = await _fetch_target_groups(net, url, port, tls)
                    groups = preferred + groups
                    is_complete = is_complete and has_all
        except (FetchFailed, ValueError, *DECODE_ERRORS) as error:
            failure = f"{address}: {error}"
        else:
            return _choose_targets(groups, scheme, is_complete=is_complete)
    raise FetchFailed(failure)


def _has_metrics_address(groups: Iterable[_TargetGroup]) -> bool:
    return any(_METRICS_KEY in group.labels for group in groups)


async def _fetch_target_groups(
    net: Net, url: str, port: str, tls: ssl.SSLContext | None
) -> tuple[list[_TargetGroup], bool]:
    """Returns the target groups within the first RESPONSE_BYTES_MAX bytes of a response, and whether that is all."""
    headers = default_headers(net)
    limits = FetchLimits(body_bytes_max=RESPONSE_BYTES_MAX)
    query = urlencode({"port": port, "label": _LABELS}, doseq=True)
    request = prepare_request(parse_url(f"{url}?{query}"), headers=headers)
    response = await fetch(net, request, within_s=TIMEOUT_S, limits=limits, tls=tls)
    if response.status != 200:
        raise FetchFailed(f"HTTP status {response.status}")
    body = response.body
    if response.is_cut:
        # Drop the last, incomplete group. The separator cannot occur in a JSON string, where quotes are escaped.
        complete_groups, _, _ = body.rpartition(b'{"targets":')
        body = complete_groups.rstrip(b", ") + b"]"
    return msgspec.json.decode(body, type=list[_TargetGroup]), not response.is_cut


def _choose_targets(groups: Sequence[_TargetGroup], cluster_scheme: str, *, is_complete: bool) -> DiscoveredTargets:
    """Returns one scrape URL per instance, up to TARGETS_MAX, preferring Orrery's processes."""
    oversized: list[str] = []
    targets: dict[Labels, str] = {}
    instances: set[tuple[str, str]] = set()
    orrery_first = sorted(groups, key=lambda group: _PREFIX + "metadata_admin" not in group.labels)
    for group in orrery_first:
        meta = {name.removeprefix(_PREFIX): value for name, value in group.labels.items()}
        node = meta.get("node", "")
        service = meta.get("service", "")
        is_orrery = "metadata_admin" in meta
        instance = (node, meta.get("service_id", ""))
        if instance in instances or not group.targets or meta.get("metadata_metrics") == "off":
            continue
        if service == _REGISTRY_ALIAS and meta.get("service_id") == _REGISTRY_ALIAS:
            continue
        instances.add(instance)
        address = group.targets[0]
        job = ORRERY_JOB if is_orrery else service
        scheme = meta.get("metadata_metrics_scheme", cluster_scheme if is_orrery else "http")
        path = meta.get("metadata_metrics_path", "/metrics").removeprefix("/")
        labels = make_labels({"job": job, "instance": address, "service": service, "node": node}.items())
        url = f"{scheme}://{address}/{path}"
        if is_oversized(labels, url):
            oversized.append(service)
            continue
        targets.setdefault(labels, url)
        if len(targets) == TARGETS_MAX:
            break
    return DiscoveredTargets(targets, is_complete, oversized)
