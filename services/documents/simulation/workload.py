"""The workload of the simulator and of `orrery chaos`: transfers, appends and reads on a table of accounts.

An account has a list of amounts and their sum, the balance, which is the key of a global index. Amounts are unique, so
the `list-append` checker can verify strict serializability. A transfer appends -N to one account and N to another.
"""

import asyncio
from contextlib import suppress
from itertools import count
from typing import Any

from lab.checkers.history import HistoryRecorder
from lab.sim.scenario_config import GuaranteeViolation
from services.documents.simulation.client import RETRY_PAUSE_S, Document, RequestFailed, TableClient

INDEX = "by-balance"
ACTIVE_ACCOUNTS = 5
APPENDS_MAX = 30
"""The number of attempted appends after which an account is replaced by a new one."""
TOKEN_ATTEMPTS_MAX = 3
REPEATED_SHARE = 0.3
"""The share of acknowledged transactions that a client sends again with the same token."""
UNLOCK_ATTEMPTS_MAX = 100
TRANSACTION_ITEMS_MAX = 100


def amounts_of(item: Document | None) -> list[int]:
    """Returns the amounts of an account, or an empty list if it does not exist."""
    return [int(amount["N"]) for amount in item["amounts"]["L"]] if item else []


def _list_value(amounts: list[int]) -> Document:
    return {"L": [{"N": str(amount)} for amount in amounts]}


def _address(client: TableClient, account: str) -> Document:
    return {"TableName": client.table, "Key": {"account": {"S": account}}}


def _update(client: TableClient, account: str, amount: int) -> Document:
    return _address(client, account) | {
        "UpdateExpression": "SET amounts = list_append(if_not_exists(amounts, :empty), :new) ADD balance :amount",
        "ExpressionAttributeValues": {
            ":empty": {"L": []},
            ":new": _list_value([amount]),
            ":amount": {"N": str(amount)},
        },
    }


def _condition_check(client: TableClient, account: str, amounts: list[int]) -> Document:
    if not amounts:
        return _address(client, account) | {"ConditionExpression": "attribute_not_exists(amounts)"}
    values = {":seen": _list_value(amounts)}
    return _address(client, account) | {"ConditionExpression": "amounts = :seen", "ExpressionAttributeValues": values}


async def create_table(client: TableClient) -> None:
    """Creates the table of accounts with its index and its stream."""
    by_balance = [{"AttributeName": "balance", "KeyType": "HASH"}]
    request = {
        "TableName": client.table,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "account", "KeyType": "HASH"}],
        "AttributeDefinitions": [
            {"AttributeName": "account", "AttributeType": "S"},
            {"AttributeName": "balance", "AttributeType": "N"},
        ],
        "GlobalSecondaryIndexes": [
            {"IndexName": INDEX, "KeySchema": by_balance, "Projection": {"ProjectionType": "ALL"}}
        ],
        "StreamSpecification": {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
    }
    await client.call_until_success("CreateTable", request, tolerated="ResourceInUseException")


class AccountsWorkload:
    """The operations of all clients, which share one history. Methods raise RequestFailed or GuaranteeViolation."""

    def __init__(self, history: HistoryRecorder, pause_s_max: float, *, uses_tokens: bool = True) -> None:
        self.stopping = False
        self.transfers: set[int] = set()
        """The amounts of all attempted transfers."""
        self._history = history
        self._pause_s_max = pause_s_max
        self._uses_tokens = uses_tokens
        self._amounts = count(1)
        self._appends = {f"account-{number}": 0 for number in range(ACTIVE_ACCOUNTS)}
        """The number of attempted appends to each account, including the accounts that have been replaced."""
        self._active = [*self._appends]

    async def run_client(self, process: str, client: TableClient) -> None:
        """Runs random operations until `stopping` is set."""
        while not self.stopping:
            choice = client.random.random()
            accounts = self._choose_accounts(client)
            with suppress(RequestFailed):
                if choice < 0.3:
                    request = await self.transfer(process, client, accounts[0], accounts[1], {})
                    if self._uses_tokens and client.random.random() < REPEATED_SHARE:
                        await client.call("TransactWriteItems", request)
                elif choice < 0.4:
                    seen = await self.read(process, client, accounts[2:3])
                    await self.transfer(process, client, accounts[0], accounts[1], seen)
                elif choice < 0.6:
                    await self.append(process, client, accounts[0])
                elif choice < 0.8:
                    await self.read(process, client, accounts[:1])
                else:
                    await self.read(process, client, accounts[:4])
            await asyncio.sleep(client.random.random() * self._pause_s_max)

    async def write_and_read_all(self, process: str, client: TableClient) -> None:
        """Checks that no account stays locked, and adds a read of all accounts to the history."""
        for account in self._active:
            for _ in range(UNLOCK_ATTEMPTS_MAX):
                with suppress(RequestFailed):
                    await self.append(process, client, account)
                    break
                await asyncio.sleep(RETRY_PAUSE_S)
            else:
                raise GuaranteeViolation(f"{account} rejects writes although all faults have ended")
        unread = [*self._appends]
        while unread:
            try:
                await self.read(process, client, unread[:TRANSACTION_ITEMS_MAX])
                del unread[:TRANSACTION_ITEMS_MAX]
            except RequestFailed:
                await asyncio.sleep(RETRY_PAUSE_S)

    def _choose_accounts(self, client: TableClient) -> list[str]:
        """Returns the active accounts in random order."""
        for slot, account in enumerate(self._active):
            if self._appends[account] >= APPENDS_MAX:
                replacement = f"account-{len(self._appends)}"
                self._active[slot] = replacement
                self._appends[replacement] = 0
        return sorted(self._active, key=lambda _: client.random.random())

    async def read(self, process: str, client: TableClient, accounts: list[str]) -> dict[str, list[int]]:
        invocation = self._history.invoke(process, "txn", None, [["r", account, None] for account in accounts])
        try:
            if len(accounts) == 1:
                responses = [await client.call("GetItem", _address(client, accounts[0]) | {"ConsistentRead": True})]
            else:
                gets = [{"Get": _address(client, account)} for account in accounts]
                responses = (await client.call("TransactGetItems", {"TransactItems": gets}))["Responses"]
        except RequestFailed as error:
            self._history.fail(invocation, error=str(error))
            raise
        seen = {
            account: amounts_of(response.get("Item")) for account, response in zip(accounts, responses, strict=True)
        }
        self._history.ok(invocation, [["r", account, [*amounts]] for account, amounts in seen.items()])
        return seen

    async def append(self, process: str, client: TableClient, account: str) -> None:
        amount = next(self._amounts)
        await self._write(process, client, "UpdateItem", _update(client, account, amount), {account: amount}, {})

    async def transfer(
        self, process: str, client: TableClient, source: str, target: str, expected: dict[str, list[int]]
    ) -> Document:
        """Transfers a new amount if other accounts have the `expected` amounts, and returns the request."""
        amount = next(self._amounts)
        self.transfers.add(amount)
        appends = {source: -amount, target: amount}
        actions = [{"Update": _update(client, account, change)} for account, change in appends.items()]
        for account, amounts in expected.items():
            actions.append({"ConditionCheck": _condition_check(client, account, amounts)})
        request: Document = {"TransactItems": actions}
        if self._uses_tokens:
            request["ClientRequestToken"] = client.random.bytes(16).hex()
        await self._write(process, client, "TransactWriteItems", request, appends, expected)
        return request

    async def _write(
        self,
        process: str,
        client: TableClient,
        action: str,
        request: Document,
        appends: dict[str, int],
        reads: dict[str, list[int]],
    ) -> None:
        """Sends and records a write. If it has a token, it is repeated while its outcome is unknown."""
        for account in appends:
            self._appends[account] = self._appends.get(account, 0) + 1
        steps: list[Any] = [["append", account, amount] for account, amount in appends.items()]
        invoked = steps + [["r", account, None] for account in reads]
        completed = steps + [["r", account, amounts] for account, amounts in reads.items()]
        invocation = self._history.invoke(process, "txn", None, invoked)
        is_unknown = False  # After one indefinite failure, a later rejection does not prove that the write failed.
        attempts = TOKEN_ATTEMPTS_MAX if "ClientRequestToken" in request else 1
        for remaining in reversed(range(attempts)):
            try:
                await client.call(action, request)
                break
            except RequestFailed as error:
                is_unknown = is_unknown or not error.definite
                if not is_unknown or not remaining:
                    record = self._history.info if is_unknown else self._history.fail
                    record(invocation, error=str(error))
                    raise
        self._history.ok(invocation, completed)
