"""Keep-alive responses for slow operations, such as multi-gigabyte copies.

Clients time out after a minute without data. Like S3, the server then sends status 200 and whitespace while it works.
The final document contains the result or the error.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Coroutine

from services.objects.api.s3.notifications import wait_for_events
from services.objects.api.s3.operation import ENVELOPE, XML, S3Request, S3Response, to_aws_error
from services.objects.errors import ErrorCode, S3Error

log = logging.getLogger(__name__)

KEEPALIVE_INTERVAL_S = 10.0
_DECLARATION = b'<?xml version="1.0" encoding="UTF-8"?>\n'


async def with_keepalive(call: S3Request, work: Coroutine[None, None, S3Response]) -> S3Response:
    """Returns the XML response of `work` if it finishes quickly, otherwise a streamed keep-alive response."""
    task = asyncio.get_running_loop().create_task(work, name="slow operation")
    try:
        done, _ = await asyncio.wait([task], timeout=KEEPALIVE_INTERVAL_S)
    except asyncio.CancelledError:
        task.cancel()
        raise
    return task.result() if done else S3Response(200, {"content-type": XML}, _keepalive_body(call, task))


async def _keepalive_body(call: S3Request, task: asyncio.Task[S3Response]) -> AsyncIterator[bytes]:
    yield _DECLARATION
    try:
        while not (await asyncio.wait([task], timeout=KEEPALIVE_INTERVAL_S))[0]:
            yield b" "
        try:
            body = task.result().body
        except S3Error as error:
            body = ENVELOPE.error_body(to_aws_error(error), call.request_id)
        except Exception:
            log.exception("an operation failed", extra={"request_id": call.request_id})
            body = ENVELOPE.error_body(to_aws_error(S3Error(ErrorCode.INTERNAL_ERROR)), call.request_id)
        assert isinstance(body, bytes)
        if call.awaits_events:
            await wait_for_events(call)
        yield body.removeprefix(_DECLARATION)
    finally:
        task.cancel()
