"""A pipeline for tests of an API without a process."""

from prometheus_client import CollectorRegistry

from cluster.pipeline import Interceptor, Pipeline
from cluster.pipeline.authorization import enforce_permissions
from cluster.pipeline.grpc_calls import GrpcInterceptor
from cluster.pipeline.metrics import RequestMetrics
from cluster.pipeline.rest import RestDispatcher
from cluster.users.authenticator import Authenticator
from net.rpc.in_process import InProcessServer
from runtime.real import SystemClock


class Recorder(Interceptor):
    """Activates a pipeline, and keeps its finished requests."""

    needs_every_request = True

    def __init__(self, pipeline):
        self.requests = []
        pipeline.install(self)

    def on_finish(self, request):
        self.requests.append(request)

    def summary(self):
        return [(each.operation.name, list(each.resources), each.outcome, each.code) for each in self.requests]


def new_pipeline(registry=None, *, clock=None, permissions=None, authenticator=None):
    pipeline = Pipeline(clock or SystemClock(), permissions)
    if authenticator is not None:
        enforce_permissions(pipeline, authenticator)
    pipeline.install(metrics := RequestMetrics(pipeline))
    (registry or CollectorRegistry()).register(metrics)
    return pipeline


def new_dispatcher(protocol="test"):
    return RestDispatcher(new_pipeline().protocol(protocol))


def pipeline_with_users(users, permissions=None):
    """Returns a pipeline that authorizes against `users`, which has the attributes `access` and `logins`."""
    return new_pipeline(permissions=permissions, authenticator=Authenticator(users.access, users.logins))


def intercepted_server(pipeline):
    """Returns an in-process gRPC server whose calls pass the pipeline."""
    interceptor = GrpcInterceptor(pipeline, SystemClock())
    server = InProcessServer(interceptor.metrics)
    interceptor.attach(server)
    return server
