"""Checked traffic that `orrery chaos` lacks: requests through the gateway, and SQS requests of botocore."""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from botocore import xform_name
from botocore.exceptions import BotoCoreError, ClientError

from lab.sim.scenario_config import GuaranteeViolation
from net.http import HttpError, parse_url
from plugin.chaos.registers import RegisterTraffic
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from plugin.service_api import request_json
from services.broker.operations.sqs_checker import MessageKey
from services.broker.operations.sqs_traffic import ADDRESSES, REQUEST_TIMEOUT_S, RETRY_PAUSE_S, SqsWorkload
from tests.upgrade.limited_user import LimitedUser

THREADS = 8
"""One thread for each sender and consumer of `SqsWorkload`."""


class GatewayTraffic(RegisterTraffic):
    """Checks that writes and reads of kv's keys through the gateways are linearizable."""

    service = "gateway"

    async def _read_or_write(self, who: str, process: str, name: str, *, writes: bool) -> bool:
        self._written += writes
        value = str(self._written) if writes else None
        invocation = self.history.invoke(who, "write" if writes else "read", name, value)
        fields = {"key": f"gateway/{name}"} | ({"value": value} if value else {})
        body = {field: b64encode(text.encode()).decode() for field, text in fields.items()}
        url = parse_url(f"http://{process}/v3/kv/{'put' if writes else 'range'}")
        try:
            response = await request_json(self._http, url, body)
        except (OSError, HttpError) as error:
            self.history.info(invocation, error=str(error))
            return False
        self.history.ok(invocation, b64decode(response["kvs"][0]["value"]).decode() if "kvs" in response else value)
        return True


class BotocoreSqsWorkload(SqsWorkload):
    """The chaos workload of SQS, with requests that botocore encodes and signs with a user's access key."""

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile, user: LimitedUser) -> None:
        super().__init__(site)
        self._history = history
        self._checkers = {f"botocore-{queue}": checker for queue, checker in self._checkers.items()}
        self._clients = [
            user.aws_client("sqs", f"http://{address}", REQUEST_TIMEOUT_S) for address in site.addresses[ADDRESSES]
        ]
        # The default executor stops and starts the nodes, and long polls would occupy all its threads.
        self._executor = ThreadPoolExecutor(THREADS)
        self._restarting: set[object] = set()
        """The clients whose broker has not served a request since it was unreachable. Such a broker rejects the access
        key if it is slow to load the users (docs/users.md). Any other broker must accept it.
        """

    async def clean_up(self) -> None:
        try:
            await super().clean_up()
        finally:
            self._executor.shutdown()
            for client in self._clients:
                client.close()

    async def _send_one(self, queue: str, key: MessageKey) -> None:
        # The history only measures availability. The queue's checker detects lost and reordered messages.
        invocation = self._history.invoke(f"{queue}/{key.group}", "write", f"{queue}/{key}", "sent")
        await super()._send_one(queue, key)
        self._history.ok(invocation, "sent")

    async def _call(self, action: str, **document: object) -> dict[str, Any] | None:
        client = self._clients[self._random.integer(0, len(self._clients))]
        call = partial(getattr(client, xform_name(action)), **document)
        is_restarting = client in self._restarting
        try:
            response = await asyncio.get_running_loop().run_in_executor(self._executor, call)
        except ClientError as error:
            is_loading_users = is_restarting and error.response["Error"]["Code"] == "InvalidClientTokenId"
            if error.response["ResponseMetadata"]["HTTPStatusCode"] < 500 and not is_loading_users:
                raise GuaranteeViolation(f"SQS rejected a valid {action} request: {error}") from error
        except BotoCoreError:
            self._restarting.add(client)
        else:
            self._restarting.discard(client)
            return response
        await asyncio.sleep(RETRY_PAUSE_S)
        return None


class SqsTraffic(Traffic):
    """Checks that a user's messages are not lost, and that FIFO groups stay in order."""

    service = "sqs"
    model = "register"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile, user: LimitedUser) -> None:
        super().__init__(site, history)
        self._workload = BotocoreSqsWorkload(site, history, user)

    async def prepare(self) -> None:
        await self._workload.create_queues()

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return self._workload.clients()

    def stop(self) -> None:
        self._workload.stopping = True

    async def audit(self) -> None:
        await self._workload.audit()

    async def clean_up(self) -> None:
        await self._workload.clean_up()
