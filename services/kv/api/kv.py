"""etcdserverpb.KV: keys and values."""

from collections.abc import AsyncIterator
from functools import partial

from grpc import StatusCode

from cluster.clients.kv.free_space import requires_free_space
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from services.kv import commands
from services.kv.api.range_stream import check_range_stream, stream_range_pages
from services.kv.api.request_context import Context, RequestContext, abort_with_error
from services.kv.checks import check_put, check_range, check_txn, validate_delete_range
from services.kv.errors import EtcdError, RequestRejected
from services.kv.mvcc import transactions
from services.kv.mvcc.ranges import read_range
from services.kv.mvcc.responses import KvResponse
from services.kv.mvcc.views import ReadView
from services.kv.reclaimer import HistoryReclaimer


class KvServicer:
    """Serves the KV service of etcd. Responses that contain stored records are assembled from their stored bytes."""

    def __init__(self, calls: RequestContext, reclaimer: HistoryReclaimer) -> None:
        self._calls = calls
        self._reclaimer = reclaimer

    async def range_stream(self, request: pb.RangeRequest, context: Context) -> AsyncIterator[bytes]:
        """Yields serialized RangeStreamResponses."""
        calls = self._calls
        try:
            calls.check_leader(context)
            check_range(request)
            check_range_stream(request)
            await (calls.admit_serializable_read() if request.serializable else calls.read_barrier())
            async for page in stream_range_pages(calls, request):
                yield page
        except RequestRejected as refused:
            await abort_with_error(context, refused.refusal)

    async def range(self, request: pb.RangeRequest) -> bytes:
        check_range(request)
        await (self._calls.admit_serializable_read() if request.serializable else self._calls.read_barrier())
        answer = read_range(self._calls.machine.store.begin_transaction(), request)
        return await self._calls.serialize_response(answer)

    async def put(self, request: pb.PutRequest) -> bytes:
        check_put(request)
        calls = self._calls
        return await calls.serialize_response(await calls.propose(commands.PUT, request, KvResponse), is_done=True)

    async def delete_range(self, request: pb.DeleteRangeRequest) -> bytes:
        validate_delete_range(request)
        calls = self._calls
        if calls.may_exceed_response_limit([request] if request.prev_kv else []):
            await calls.check_response_size(
                partial(
                    transactions.check_delete_response_size, ReadView(calls.machine.store.begin_transaction()), request
                )
            )
        answer = await calls.propose(commands.DELETE_RANGE, request, KvResponse)
        return await calls.serialize_response(answer, is_done=True)

    async def txn(self, request: pb.TxnRequest) -> bytes:
        calls = self._calls
        summary = await calls.scheduler.run(check_txn(request, calls.limits.txn_operations_max))
        if summary.is_read_only:
            await (calls.admit_serializable_read() if transactions.is_serializable(request) else calls.read_barrier())
            view = ReadView(calls.machine.store.begin_transaction())
            return await calls.serialize_response(
                KvResponse(view.revision, partial(transactions.read_txn, view, request))
            )
        disk_full_reason = calls.free_space_condition_failure()
        if disk_full_reason and requires_free_space(request):
            raise RequestRejected(EtcdError(StatusCode.FAILED_PRECONDITION, disk_full_reason))
        if calls.may_exceed_response_limit(summary.returning_pairs):
            await calls.check_response_size(
                partial(transactions.check_response_size, ReadView(calls.machine.store.begin_transaction()), request)
            )
        answer = await calls.propose(commands.TXN, request, KvResponse, needs_space=summary.has_put)
        return await calls.serialize_response(answer, is_done=True)

    async def compact(self, request: pb.CompactionRequest) -> pb.CompactionResponse:
        response = await self._calls.propose(commands.COMPACT, request, pb.CompactionResponse)
        if request.physical:
            await self._reclaimer.reclaim_all()
        self._calls.fill_header(response.header)
        return response
