"""Serves RangeRequests from the store: revision, limit, filters, sorting and count.

The rules are etcd's: the limit applies after filtering, `count` ignores the limit and the filters, and ties in a sort
stay in key order.
"""

from collections.abc import Callable
from functools import partial
from itertools import islice

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeRequest
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from services.kv.errors import ANSWER_TOO_LARGE, RequestRejected
from services.kv.mvcc import responses
from services.kv.mvcc.store import MvccStore
from services.kv.mvcc.views import HistoricalView, ReadView, RecordReader
from services.kv.mvcc.wire import RANGE_RESPONSE_COUNT, RANGE_RESPONSE_KVS, encode_range_response_tail, varint

_SORT_KEYS: dict[int, Callable[[KeyValue], object]] = {
    RangeRequest.KEY: lambda pair: pair.key,
    RangeRequest.VERSION: lambda pair: pair.version,
    RangeRequest.CREATE: lambda pair: pair.create_revision,
    RangeRequest.MOD: lambda pair: pair.mod_revision,
    RangeRequest.VALUE: lambda pair: pair.value,
}
_COUNT_ONE = RANGE_RESPONSE_COUNT + b"\x01"


def key_range(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    r"""Converts key and range_end to [low, high). An empty end means one key; "\\0" means all keys from `key` on."""
    if not range_end:
        return key, key + b"\0"
    if range_end == b"\0":
        return key, None
    return key, range_end


def read_range(reader: RecordReader, request: RangeRequest) -> responses.KvResponse:
    """Returns the response to a range request, as of the call even if serialized later. Raises RequestRejected."""
    current = reader.revision
    revision = reader.store.check_revision(request.revision, current)
    if revision < current:
        return responses.KvResponse(current, partial(_range_response_parts, HistoricalView(reader, revision), request))
    if request.count_only and request.range_end:
        # Counting needs no view, which would make the next write copy a path of the index.
        count = reader.live.count(*key_range(request.key, request.range_end))
        return responses.KvResponse(current, [encode_range_response_tail(count, more=False)])
    if request.range_end or _must_parse_records(request):
        return responses.KvResponse(current, partial(_range_response_parts, ReadView(reader), request))
    # The fast path for the common case: one key at the current revision.
    history = reader.live.get(request.key)
    if history is None:
        return responses.KvResponse(current, [])
    if request.count_only:
        return responses.KvResponse(current, [_COUNT_ONE])
    name = history.record_before(reader.bound) if isinstance(reader, ReadView) else history.records[-1]
    assert name is not None, "the keys of a reader exist"
    record = reader.store.get_record(name)
    return responses.KvResponse(current, [RANGE_RESPONSE_KVS + varint(len(record)), record, _COUNT_ONE])


def _must_parse_records(request: RangeRequest) -> bool:
    """Returns whether records must be parsed, to filter them, strip their values, or sort by anything but key."""
    return request.keys_only or request.sort_target != RangeRequest.KEY or _has_filters(request)


def _has_filters(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _range_response_parts(
    view: ReadView, request: RangeRequest, effort: responses.WorkBudget
) -> responses.Steps[list[responses.Part]]:
    """Executes a range request, and returns the serialized parts of its RangeResponse, without the header."""
    names, count, more = yield from select_records(view, request, effort)
    pairs = responses.LazyRecordsField(view, RANGE_RESPONSE_KVS, names, keys_only=request.keys_only)
    yield from pairs.measure(effort)
    return [pairs, encode_range_response_tail(count, more=more)]


def select_records(
    view: ReadView, request: RangeRequest, effort: responses.WorkBudget
) -> responses.Steps[tuple[list[bytes], int, bool]]:
    """Returns the engine keys of the matching records, the range's key count, and whether more match."""
    low, high = key_range(request.key, request.range_end)
    count = view.count(low, high)  # None if the keys can be counted only by scanning them.
    if request.count_only and count is not None:
        return [], count, False
    limit = request.limit if request.limit > 0 else None
    is_filtered = _has_filters(request)
    needs_sort = request.sort_target != RangeRequest.KEY
    reverse = request.sort_order == RangeRequest.DESCEND and not needs_sort
    # With order NONE and a target other than KEY, the limit applies before sorting. etcd does this, and clients can
    # observe it.
    sorts_all_records = needs_sort and request.sort_order != RangeRequest.NONE
    scan_limit = None
    if limit is not None and not is_filtered and not sorts_all_records:
        scan_limit = limit + 1  # The extra record shows whether more match.
    if count is not None:
        names = yield from record_keys_in_range(view, low, high, effort, limit=scan_limit, reverse=reverse)
    else:
        names = yield from record_keys_in_range(view, low, high, effort, reverse=reverse)
        count = len(names)
        if request.count_only:
            return [], count, False
        if needs_sort and scan_limit is not None:
            del names[scan_limit:]
    if is_filtered or needs_sort:
        names = yield from _filter_and_sort(view.store, names, request, effort, limit=limit)
    if limit is None or len(names) <= limit:
        return names, count, False
    return names[:limit], count, True


def record_keys_in_range(
    view: ReadView,
    low: bytes,
    high: bytes | None,
    effort: responses.WorkBudget,
    *,
    limit: int | None = None,
    reverse: bool = False,
) -> responses.Steps[list[bytes]]:
    """Returns the engine keys of the records in [low, high) that a read sees, in user key order."""
    histories = view.histories(low, high, reverse=reverse)
    bound = view.bound
    names: list[bytes] = []
    while limit is None or len(names) < limit:
        batch_size = responses.ITEMS_AT_ONCE if limit is None else min(responses.ITEMS_AT_ONCE, limit - len(names))
        candidates = [history.record_before(bound) for _, history in islice(histories, batch_size)]
        if not candidates:
            break
        names += [name for name in candidates if name is not None]
        if effort.should_yield(len(candidates)):
            yield
    return names


def _filter_and_sort(
    store: MvccStore, names: list[bytes], request: RangeRequest, effort: responses.WorkBudget, *, limit: int | None
) -> responses.Steps[list[bytes]]:
    """Filters and sorts the records with the engine keys `names`. Returns up to `limit` + 1 of those keys."""
    sort_key = _SORT_KEYS[request.sort_target]
    matches: list[tuple[object, bytes]] = []
    sort_key_bytes = 0
    for name in names:
        record = store.get_record(name)
        pair = KeyValue.FromString(record)
        if _matches_filters(pair, request):
            matches.append((sort_key(pair), name))
            if request.sort_target == RangeRequest.VALUE:
                sort_key_bytes += len(record)
                if sort_key_bytes > effort.bytes_left:
                    raise RequestRejected(ANSWER_TOO_LARGE)
        if effort.should_yield(2 + len(record) // responses.UNIT_BYTES):
            yield
    reverse = request.sort_order == RangeRequest.DESCEND
    sort_limit = responses.UNLIMITED if limit is None else limit + 1
    return (yield from responses.sort_incrementally(matches, effort, reverse=reverse, limit=sort_limit))


def _matches_filters(pair: KeyValue, request: RangeRequest) -> bool:
    return (
        pair.mod_revision >= request.min_mod_revision
        and (not request.max_mod_revision or pair.mod_revision <= request.max_mod_revision)
        and pair.create_revision >= request.min_create_revision
        and (not request.max_create_revision or pair.create_revision <= request.max_create_revision)
    )
