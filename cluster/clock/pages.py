"""The clock API of the admin port. It accepts the tokens of the fault API."""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import asdict

import msgspec

from cluster.clock.config import ClockSection
from cluster.clock.messages import (
    ADVANCE_S_MAX,
    CLOCK_PATH,
    OFFSET_S_MAX,
    SEVERAL_PROCESSES,
    Advance,
    AdvanceResult,
    ClockReading,
    parse_advance_s,
)
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import PUBLIC
from cluster.pipeline.rest import RestDispatcher
from cluster.pipeline.root_token import RootTokenCheck
from cluster.users.tokens import FAULTS
from net.http import HttpError, Response, json_response
from runtime import Clock
from runtime.clock_offset import ClockOffset, Unfinished
from runtime.decode_errors import DECODE_ERRORS

_log = logging.getLogger(__name__)


class ClockPages:
    """Reads and advances the clock of this process."""

    def __init__(
        self,
        offset: ClockOffset,
        clock: Clock,
        section: ClockSection,
        cluster_keys: Sequence[bytes],
        *,
        accepts_faults: bool,
    ) -> None:
        self._offset = offset
        self._clock = offset.shift_wall(clock)
        self._section = section
        self._accepts_faults = accepts_faults
        self._require_token = RootTokenCheck(cluster_keys, "the clock API", FAULTS)

    def add_routes(self, pages: RestDispatcher) -> None:
        # The pipeline would reject the fault API's token, which belongs to no user.
        pages.add(f"GET {CLOCK_PATH}", f"GET {CLOCK_PATH}", self._serve_reading, PUBLIC)
        pages.add(f"POST {CLOCK_PATH}", f"POST {CLOCK_PATH}", self._serve_advance, PUBLIC)

    async def _serve_reading(self, request: HttpRequest) -> Response:
        self._require_token(request.http)
        return json_response(ClockReading(self._clock.wall_s(), self._offset.offset_s))

    async def _serve_advance(self, request: HttpRequest) -> Response:
        self._require_token(request.http)
        if not self._offset.is_adjustable:
            raise HttpError(409, SEVERAL_PROCESSES)
        if not self._accepts_faults:
            raise HttpError(403, "this node does not advance the clock: set [faults] enabled")
        seconds = self._parse(request.http.body)
        # A client that disconnects must not interrupt the advance between two services.
        unfinished = await asyncio.shield(self._advance(seconds))
        now_s = self._clock.wall_s()
        return json_response(AdvanceResult(now_s, self._offset.offset_s, **asdict(unfinished)))

    def _parse(self, body: bytes) -> float:
        """Returns the seconds of a valid and confirmed request. Raises HttpError."""
        try:
            wanted = msgspec.json.decode(body, type=Advance)
            seconds = parse_advance_s(wanted.advance)
        except (ValueError, *DECODE_ERRORS) as error:
            raise HttpError(400, str(error)) from error
        if self._offset.offset_s + seconds > OFFSET_S_MAX:
            raise HttpError(400, "the clock can be at most 100 years ahead")
        if not wanted.yes and not self._section.temporary:
            raise HttpError(428, 'this expires data of a persistent cluster for good; add "yes": true to confirm')
        return seconds

    async def _advance(self, seconds: float) -> Unfinished:
        previous_s = self._offset.offset_s
        work = asyncio.create_task(self._offset.advance(seconds), name="clock advance")
        try:
            async with asyncio.timeout(ADVANCE_S_MAX):
                unfinished = await asyncio.shield(work)  # Once the clock has moved, the later stages must run.
        except Exception as error:  # Each service has its own errors, and the client must learn the outcome.
            _log.warning("an advance of the clock failed", exc_info=error)
            cause = str(error) or f"a service has not finished within {ADVANCE_S_MAX:.0f} s"
            if self._offset.offset_s == previous_s:
                work.cancel()
                raise HttpError(503, f"the clock was not advanced: {cause}") from error
            raise HttpError(504, f"the clock was advanced, but some data will expire later: {cause}") from error
        _log.info("the clock was advanced", extra={"by_s": seconds, "offset_s": self._offset.offset_s})
        return unfinished
