"""The default routes: the cluster's APIs, their documentation, the AWS endpoint and the S3 host names."""

import json

import msgspec

from cluster.deployment.catalog import SERVICES
from services.gateway.docs.apis import ETCD, builtin_apis
from services.gateway.routing.route import RouteFile, UpstreamSpec

CLUSTER_SERVICES = frozenset(SERVICES)
"""The registry names of Orrery's own services."""
AWS_VARIABLE = "AWS_ENDPOINT_URL"
_SERVED_WITH_S3 = ("s3", "sts", "iam")


def _aws_routes() -> str:
    """Returns a route for each AWS API that a service's spec announces with an `AWS_ENDPOINT_URL_NAME` variable."""
    upstreams: dict[str, str] = {}
    routes: dict[str, str] = {}
    for spec in SERVICES.values():
        for variable in (each for each in spec.environment if each.name.startswith(AWS_VARIABLE)):
            # DYNAMODB_STREAMS is signed as `dynamodb`.
            names = variable.name.lower().split("_")[3:4] or _SERVED_WITH_S3
            upstream = f"aws-{names[0]}"
            upstreams[upstream] = (
                f'\n[upstreams.{upstream}]\nservice = "{spec.name}"\nendpoint = "{variable.endpoint}"\n'
            )
            for name in names:
                routes[name] = (
                    f'\n[[routes]]\naws_service = "{name}"\npath = "/*"\ndot_segments = true\nupstream = "{upstream}"\n'
                )
    return "".join([*upstreams.values(), *routes.values()])


DEFAULTS = (
    """\
# Other APIs are prefixed with their service's name. S3 clients sign the path, so S3 is routed by host name.

[upstreams.kv]
service = "kv"

[upstreams.objects]
service = "objects"

[[routes]]
path = "/"
docs = true

[[routes]]
path = "/openapi.json"
docs = true

[[routes]]
path = "/grpc.reflection.v1.ServerReflection/*"
docs = true

[[routes]]
path = "/grpc.reflection.v1alpha.ServerReflection/*"
docs = true

[[routes]]
path = "/v3/*"
timeout_ms = 3600000
upstream = "kv"

[[routes]]
path = "/kv/*"
rewrite = "/*"
upstream = "kv"

[[routes]]
path = "/registry/*"
rewrite = "/*"
upstream = "registry"
retries = {statuses = [500, 502, 503, 504]}     # It returns 500 until it has loaded its data from kv.

[[routes]]
hosts = ["s3.localhost", "*.s3.localhost"]
path = "/*"
dot_segments = true
upstream = "objects"
"""
    + "".join(
        f"""
# Calls may block, and streams may be idle.
[upstreams.{name}]
service = "{name}"
endpoint = "grpc"

[[routes]]
path = "/v1/{name}/*"
timeout_ms = 3600000
upstream = "{name}"
"""
        for name in builtin_apis()
        if name != ETCD
    )
    + "".join(
        f"""
[upstreams.{name}-grpc]
service = "{name}"
protocol = "h2"
"""
        for name in builtin_apis()
    )
    + "".join(
        f"""
# Watches and sessions can be idle for hours. A call ends at its own deadline.
[[routes]]
path = "/{service.full_name}/*"
timeout_ms = 86400000
upstream = "{name}-grpc"
"""
        for name, services in builtin_apis().items()
        for service in services
    )
    + _aws_routes()
)


def default_routes(console: str) -> str:
    """Returns the default routes, with a redirect to `console` if that URL is set."""
    if not console:
        return DEFAULTS
    return f'{DEFAULTS}\n[[routes]]\npath = "/console"\nanswer = {{status = 302, location = {json.dumps(console)}}}\n'


def is_registered_application(upstream: UpstreamSpec) -> bool:
    """Returns whether an upstream is a service in the registry other than Orrery's own."""
    return bool(upstream.service) and upstream.service not in SERVICES


def accepts_cluster_tokens(upstream: UpstreamSpec) -> bool:
    """Returns whether an upstream is a port of Orrery that accepts bearer tokens. The AWS APIs require signatures."""
    spec = SERVICES.get(upstream.service)
    if spec is None:
        return False
    is_grpc_port = upstream.endpoint == "grpc" or (upstream.protocol == "h2" and not upstream.endpoint)
    return is_grpc_port or not any(each.name.startswith(AWS_VARIABLE) for each in spec.environment)


def append_default_routes(file: RouteFile, defaults: RouteFile) -> RouteFile:
    """Returns `file` with the default routes appended, except those that match the same requests as a route in `file`.
    A default upstream is renamed if `file` defines a different upstream with the same name.
    """
    names: dict[str, str] = {}
    upstreams = dict(file.upstreams)
    for name, spec in defaults.upstreams.items():
        names[name] = name
        while upstreams.setdefault(names[name], spec) != spec:
            names[name] = f"default-{names[name]}"
    taken = [route.match_criteria for route in file.routes]
    behind = (
        msgspec.structs.replace(route, upstream=names.get(route.upstream, ""))
        for route in defaults.routes
        if route.match_criteria not in taken
    )
    return RouteFile((*file.routes, *behind), upstreams, file.issuers, logins=file.logins)
