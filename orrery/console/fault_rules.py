"""Lists, adds and removes fault rules for the console's pages."""

import asyncio
import re
import shlex
from collections.abc import Callable
from typing import Annotated, TypeVar

import msgspec
from msgspec import Meta

from cluster.pipeline.faults.messages import DURATION_S_MAX, NewRule, OperationFaults, RuleStatus
from cluster.pipeline.faults.rule import NTH_MAX, escape_resource
from net.http import HttpError
from orrery.console.actions import ActionOutcome
from orrery.faults.client import FaultClient, local_client
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.decode_errors import DECODE_ERRORS

T = TypeVar("T")


class RequestRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A rule for the requests that resemble a logged one. Its names are literal, not patterns."""

    protocol: Annotated[str, Meta(pattern=r"\A[a-z0-9]+\Z")]
    operation: Annotated[str, Meta(min_length=1)]
    fault: Annotated[str, Meta(pattern=r"\A\S+\Z")]
    """The fault with its optional value, such as `error=SlowDown`."""
    duration_s: Annotated[float, Meta(ge=1, le=DURATION_S_MAX)]
    resource: Annotated[str, Meta(min_length=1)] | None = None
    """The name of the resource, or None for all resources. No pattern matches only the empty name."""
    nth: Annotated[int, Meta(ge=0, le=NTH_MAX)] = 0
    probability: Annotated[float, Meta(gt=0, le=1)] = 1.0

    @property
    def text(self) -> str:
        """The rule in the syntax of `orrery fault add`."""
        target = f"{self.protocol}:{escape_resource(self.operation).replace(':', '?')}"
        if self.resource is not None:
            target += f":{escape_resource(self.resource)}"
        if self.nth:
            target += f"#{self.nth}"
        return f"{target} {self.fault}"

    @property
    def command_line(self) -> str:
        probability = f" --probability {self.probability:g}" if self.probability < 1 else ""
        return f"orrery fault add {shlex.quote(self.text)}{probability} --for {self.duration_s:g}s"


class FaultRules:
    """The fault rules of a local cluster. Methods raise HttpError or OperatorError."""

    def __init__(self, directory: ClusterDirectory) -> None:
        self._directory = directory

    async def read(self) -> list[RuleStatus]:
        report = await self._call(FaultClient.read)
        return report.rules

    async def operations(self) -> list[OperationFaults]:
        """Returns the operations of the running nodes that can get faults."""
        operations, _ = await self._call(FaultClient.operations)
        return operations

    async def add(self, body: bytes) -> ActionOutcome:
        """Adds the JSON-encoded RequestRule in `body`. The outcome names the nodes that do not have it."""
        try:
            rule = msgspec.json.decode(body, type=RequestRule)
        except DECODE_ERRORS as error:
            raise HttpError(400, str(error)) from error
        new = NewRule(rule.text, rule.probability, duration_s=rule.duration_s)
        try:
            added = await self._call(lambda client: client.add(new))
        except OperatorError as error:
            is_usage_error = error.code == 2
            raise HttpError(400 if is_usage_error else 503, str(error)) from error
        return _outcome(rule.command_line, "the rule does not apply to the requests of", added.failures)

    async def remove(self, rule_id: str) -> ActionOutcome:
        """Removes a rule. It succeeds if the rule has already ended."""
        if not re.fullmatch("[0-9a-f]{1,32}", rule_id):
            raise HttpError(400, f"{rule_id!r} is not the ID of a rule")
        removed = await self._call(lambda client: client.remove(rule_id))
        return _outcome(f"orrery fault remove {rule_id}", "the rule may remain on", removed.failures)

    async def _call(self, call: Callable[[FaultClient], T]) -> T:
        return await asyncio.to_thread(lambda: call(local_client(self._directory, self._directory.require_state())))


def _outcome(command_line: str, consequence: str, failures: dict[str, str]) -> ActionOutcome:
    if not failures:
        return ActionOutcome(command_line, True, "")
    nodes = ", ".join(f"{name} ({reason})" for name, reason in sorted(failures.items()))
    return ActionOutcome(command_line, False, f"{consequence} {nodes}")
