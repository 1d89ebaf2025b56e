"""Loads a route file and the files that it references, for the gateway and for `orrery gateway check`."""

import ssl
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from runtime.real.text_file import FileStamp, file_stamp, read_bytes_blocking
from services.gateway.json_transcoding import JsonApis
from services.gateway.routing.defaults import append_default_routes
from services.gateway.routing.document import parse_routes
from services.gateway.routing.route import RouteFile, UpstreamSpec
from services.gateway.routing.tags import RejectedTag, RouteTags
from services.gateway.upstreams.tls import UpstreamTls

DESCRIPTORS_BYTES_MAX = 64 * 1024 * 1024
REJECTIONS_MAX = 1000
"""Maximum number of rejected route tags that the gateway reports."""
_FILE_TIER, _API_TIER, _YIELDING_TIER, _ABSENT_TIER = range(4)
_PAGES = ("/", "/openapi.json")
"""The default routes that an application may replace on the gateway's own hosts. They take no credentials."""
Stamps = Mapping[str, FileStamp]


@dataclass(frozen=True, slots=True)
class UpstreamFiles:
    """The loaded files that an upstream references."""

    wanted: tuple[UpstreamTls | None, str, str]
    """The upstream's `tls`, `protocol` and `descriptors` options for which these files were loaded."""
    stamps: Stamps
    tls: ssl.SSLContext | None = None
    apis: JsonApis | None = None
    fault: OSError | ValueError | None = None
    """The error from loading an unusable file, or None. While it is set, the upstream serves no requests."""


@dataclass(frozen=True, slots=True)
class LoadedRoutes:
    """A parsed route file and the files that it references, ready to replace the active routes."""

    file: RouteFile
    """The file's routes, followed by the default and tagged routes if they apply."""
    tiers: Sequence[int]
    """The tier of each route. A request reaches a route only if no route of a lower tier matches."""
    files: Mapping[str, UpstreamFiles]
    rejected_tags: Sequence[RejectedTag]
    has_defaults: bool
    own_upstreams: frozenset[str]
    """The names of the upstreams that the file itself defines."""

    @property
    def upstream_errors(self) -> list[str]:
        return [f"upstream {name}: {each.fault}" for name, each in self.files.items() if each.fault is not None]


def load_routes(
    text: str,
    file: str,
    known: Mapping[str, UpstreamFiles] | None = None,
    defaults: str = "",
    *,
    keeps_defaults: bool = False,
    tags: RouteTags | None = None,
) -> LoadedRoutes:
    """Parses a route file and loads the files that it references, reusing unchanged `known` ones.

    Blocks, so use a worker thread. `keeps_defaults` appends `defaults` unless the file specifies otherwise. Without a
    `file`, `text` has the default routes. `tags` apply only with the default routes. Raises InvalidRouteFile.
    """
    tags = tags or RouteTags()
    known = known or {}
    found = parse_routes(text, file)
    own = found.routes if file else ()
    own_upstreams = frozenset(found.upstreams if file else ())
    if file:
        found = tags.shared_names.assign_upstreams(found)
    appends_defaults = bool(defaults) and (keeps_defaults if found.defaults is None else found.defaults)
    if appends_defaults:
        found = append_default_routes(found, parse_routes(defaults))
    absent_upstreams = {name for name, spec in found.upstreams.items() if tags.shared_names.is_absent(spec)}
    absent = [route for route in found.routes[len(own) :] if route.upstream in absent_upstreams]
    builtin = [route for route in found.routes[len(own) :] if route.upstream not in absent_upstreams]
    found = replace(found, routes=(*own, *builtin))
    tiers = [_FILE_TIER] * len(own)
    tiers += [_YIELDING_TIER if tags.protects_apis and route.path in _PAGES else _API_TIER for route in builtin]
    if appends_defaults or not file:
        tagged, rejected = tags.resolve(own, builtin)
        found = append_default_routes(found, tags.shared_names.assign_upstreams(tagged))
        tiers += [_YIELDING_TIER if tags.yields_to_apis(route) else _API_TIER for route in found.routes[len(tiers) :]]
    else:
        reason = "the routes file needs `defaults = true`"
        rejected = [RejectedTag(name, tag, reason) for name, each in sorted(tags.by_service.items()) for tag in each]
    # The routes of a service that the cluster lacks only report its absence, so every application precedes them.
    found = replace(found, routes=(*found.routes, *absent))
    tiers += [_ABSENT_TIER] * len(absent)
    files = {name: _load_upstream_files(spec, known.get(name)) for name, spec in found.upstreams.items()}
    return LoadedRoutes(found, tiers, files, rejected[:REJECTIONS_MAX], appends_defaults or not file, own_upstreams)


def file_change_stamps(files: Iterable[str]) -> Stamps:
    """Returns a value for each file that changes when the file is modified."""
    return {file: file_stamp(file) for file in files}


def _load_upstream_files(spec: UpstreamSpec, known: UpstreamFiles | None) -> UpstreamFiles:
    wanted = spec.tls, spec.protocol, spec.descriptors
    names = spec.tls.ca_file if spec.tls is not None else "", spec.descriptors
    stamps = file_change_stamps(filter(None, names))
    if known is not None and (known.wanted, known.stamps) == (wanted, stamps):
        return known
    try:
        tls = spec.tls.context(spec.protocol) if spec.tls is not None else None
        apis = _load_descriptors(spec.descriptors) if spec.descriptors else None
    except (OSError, ValueError) as error:
        return UpstreamFiles(wanted, stamps, fault=error)
    return UpstreamFiles(wanted, stamps, tls, apis)


def _load_descriptors(file: str) -> JsonApis:
    """Loads a protobuf descriptor set from `file`. Raises OSError, or a ValueError that names the file."""
    data = read_bytes_blocking(file, DESCRIPTORS_BYTES_MAX)
    try:
        return JsonApis(data)
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from error
