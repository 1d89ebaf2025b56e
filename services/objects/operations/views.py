"""The console's view of the drives. Their port requires authentication, so it needs the operator's key."""

import grpc.aio

from cluster.deployment.topology import client_certificate
from cluster.pb.orrery.objects.v1.objects_pb2 import DrivesRequest
from cluster.pb.orrery.objects.v1.objects_pb2_grpc import AdminStub
from net.http import HttpError
from net.rpc.factories import create_channel
from plugin.connection import create_authenticated_net, create_client_net
from plugin.service_api import ServiceApiClient
from plugin.views import Row, RowPage, View, ViewQuery
from runtime.real import SystemRandomness
from services.objects.operations.actions import drive_rows, format_degraded_objects

RPC_TIMEOUT_S = 4.0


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


VIEWS = (DrivesView(),)
