"""A codec for protocols in which each request gets one response, which succeeds or fails as a whole."""

from abc import abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Any

from cluster.pipeline import DENIED, FAILED, OK, AccessDenied, Operation, Outcome
from cluster.pipeline.faults.effects import InjectedError, inject
from cluster.stream.codec import ClientConnection, Codec, Result, StreamRequest
from cluster.users.access import Principal
from runtime.read_buffer import shared_read_buffer

READ_BYTES = 64 << 10


class BasicRequest(StreamRequest):
    """A request that is decoded before it is served."""

    arguments: Any


class BasicCodec(Codec[BasicRequest]):
    """Admits each request, and injects the generic faults."""

    frame_bytes_max = 64 << 10
    supports_half_close = True

    def __init__(self, connection: ClientConnection) -> None:
        self.reader = _SplittingReader(self.find_end, self.frame_bytes_max)
        self.principal: Principal | None = None
        """The user who has logged in. Until then, a cluster with users treats the client as `anonymous`."""
        self._peer = connection.peer

    @staticmethod
    @abstractmethod
    def find_end(data: bytes, start: int) -> int:
        """Returns the end of the frame that begins at `start`, or 0 if it is incomplete. It may raise ValueError."""

    @abstractmethod
    def decode(self, frame: bytes) -> tuple[Operation, Any]:
        """Returns the operation, and the arguments in which its permission finds the resource. It must not raise."""

    @abstractmethod
    async def execute(self, request: BasicRequest) -> bytes:
        """Returns the response to an admitted request. For an error, it returns the result of `fail`."""

    @abstractmethod
    def encode_error(self, code: str, message: str) -> bytes:
        """Returns an error response. `code` is DENIED, one of `FaultSupport.error_codes`, or the argument of `fail`."""

    def fail(self, request: BasicRequest, outcome: Outcome, code: str, message: str) -> bytes:
        """Records a request's error, and returns its response."""
        request.outcome = outcome
        request.set_error(code, message)
        return self.encode_error(code, message)

    def describe(self, frame: memoryview) -> BasicRequest:
        operation, arguments = self.decode(bytes(frame))
        request = BasicRequest(operation, self._peer)
        request.arguments = arguments
        authenticator = operation.pipeline.authenticator
        if authenticator is not None:
            request.identify(self.principal or authenticator.access.anonymous)
        return request

    async def serve(self, frame: memoryview, request: BasicRequest) -> Result:
        try:
            request.admit(request.arguments)
            response = await self._execute_with_fault(request, len(frame))
        except AccessDenied as denial:
            response = self.fail(request, DENIED, "DENIED", str(denial))
        except InjectedError as error:
            response = self.fail(request, FAILED, error.code, "injected by a fault rule")
        return [response]

    async def _execute_with_fault(self, request: BasicRequest, size_bytes: int) -> bytes:
        injector = request.operation.pipeline.fault_injector
        fault = None if injector is None else await injector.choose(request)
        if fault is None:
            return await self.execute(request)
        execute = partial(self.execute, request)
        return await inject(request, fault, execute, lambda _: request.outcome == OK, size_bytes, request.arguments)


class _SplittingReader:
    """A `FrameReader` that copies an incomplete frame with each read, which is cheap only for small frames."""

    def __init__(self, find_end: Callable[[bytes, int], int], frame_bytes_max: int) -> None:
        self._find_end = find_end
        self._frame_bytes_max = frame_bytes_max
        self._scratch = shared_read_buffer(READ_BYTES)
        self._partial_frame = b""

    @property
    def partial_bytes(self) -> int:
        return len(self._partial_frame)

    def get_buffer(self) -> memoryview:
        return self._scratch

    def on_bytes_received(self, count: int) -> list[memoryview]:
        data = self._partial_frame + self._scratch[:count]
        frames = []
        start = 0
        while end := self._find_end(data, start):
            self._check_size(end - start)
            frames.append(memoryview(data)[start:end])
            start = end
        self._check_size(len(data) - start)
        self._partial_frame = data[start:]
        return frames

    def _check_size(self, size: int) -> None:
        if size > self._frame_bytes_max:
            raise ValueError(f"a frame of more than {self._frame_bytes_max} bytes")
