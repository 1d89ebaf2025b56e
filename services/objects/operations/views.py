"""Console views of the object store: drives, buckets, and folders (key prefixes up to a slash).

The store requires authentication, so these views need the operator's key.
"""

from urllib.parse import unquote_plus

import grpc.aio

from cluster.clients.objects import S3Client
from cluster.deployment.topology import client_certificate
from cluster.pb.orrery.objects.v1.objects_pb2 import DrivesRequest
from cluster.pb.orrery.objects.v1.objects_pb2_grpc import AdminStub
from net.http import HttpError
from net.rpc.factories import create_channel
from plugin.connection import create_authenticated_net, create_client_net
from plugin.local.environment import client_environment, secret_env_variables
from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, Row, RowPage, View, ViewQuery
from runtime.real import SystemRandomness
from runtime.terminal import format_size
from services.objects.operations.actions import drive_rows, format_degraded_objects
from services.objects.operations.browsing.connection import connect

RPC_TIMEOUT_S = 4.0


class BucketsView(View):
    """A browser for buckets and objects."""

    title = "Buckets"
    none = "No entries."
    heads = ("Name", "Size", "Changed")
    has_details = False
    needs_key = True

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        state = api.directory.require_state()
        variables = client_environment(api.directory, state) | secret_env_variables(api.directory, state)
        if "objects" not in state.services:
            raise HttpError(404, "this cluster has no object store")
        async with connect(api, variables) as s3:
            return await (_list_folder(s3, asked) if asked.folder else _list_buckets(s3, asked))


async def _list_buckets(s3: S3Client, asked: ViewQuery) -> RowPage:
    reply = await s3("GET")
    buckets = reply.document("ListAllMyBucketsResult").find("Buckets")
    if buckets is None:
        return RowPage([])
    rows = []
    for bucket in buckets.find_all("Bucket"):
        name = bucket.child_text("Name") or ""
        if name.startswith(asked.prefix):
            created = _format_time(bucket.child_text("CreationDate"))
            rows.append(Row(name, ("", created), f"{name}/"))
    return RowPage(rows)


async def _list_folder(s3: S3Client, asked: ViewQuery) -> RowPage:
    bucket, _, folder = asked.folder.partition("/")
    query = {"list-type": "2", "encoding-type": "url", "delimiter": "/", "max-keys": str(PAGE)}
    query["prefix"] = folder + asked.prefix
    if asked.start:
        query["continuation-token"] = asked.start
    page = (await s3("GET", bucket, query=query)).document("ListBucketResult")
    parent = asked.folder.removesuffix("/").rpartition("/")[0]
    rows = [Row("..", ("", ""), f"{parent}/" if parent else "")]
    for element in page.find_all("CommonPrefixes"):
        name = unquote_plus(element.child_text("Prefix") or "")
        rows.append(Row(name.removeprefix(folder), ("", ""), f"{bucket}/{name}"))
    for element in page.find_all("Contents"):
        name = unquote_plus(element.child_text("Key") or "")
        size = format_size(int(element.child_text("Size") or 0))
        rows.append(Row(name.removeprefix(folder), (size, _format_time(element.child_text("LastModified")))))
    return RowPage(rows, page.child_text("NextContinuationToken") or "", asked.folder)


def _format_time(text: str | None) -> str:
    """Truncates an RFC 3339 time to the minute."""
    return (text or "")[:16].replace("T", " ")


class DrivesView(View):
    """All drives, as listed by `orrery objects drives`."""

    title = "Drives"
    none = "There are no drives."
    heads = ("Drive", "Node", "State", "Used", "Free", "To repair")
    has_details = False
    needs_key = True

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        net = create_client_net(client_certificate(api.directory.require_state().certificates) or ())
        reason = "no object store process is running"
        for node in api.live_nodes():
            # The port requires authentication with the cluster key.
            channel = create_channel(
                node.address("grpc"),
                net=create_authenticated_net(net, str(api.directory.root)),
                random=SystemRandomness(),
            )
            try:
                response = await AdminStub(channel).Drives(DrivesRequest(), timeout=RPC_TIMEOUT_S)
            except grpc.aio.AioRpcError as error:
                reason = f"{node.name}: {error.details()}"
                continue
            finally:
                await channel.close()
            rows = [
                Row(number, (node_name, state, used, free, to_repair))
                for number, node_name, state, used, free, _shards, to_repair, _directory in drive_rows(response)
                if number.startswith(asked.prefix)
            ]
            return RowPage(rows, note=format_degraded_objects(response))
        raise HttpError(503, reason)


VIEWS = (DrivesView(), BucketsView())
