"""Python client for Orrery: locks, elections, the key-value store, queues and service discovery.

    with Orrery("localhost:8080") as orrery, orrery.locks.hold("nightly") as grant:
        orrery.kv.put("report", "done", when=held(grant))

`AsyncOrrery` is the asyncio equivalent. Service errors derive from ClientError. `error.definite` is true if the
operation definitely did not take effect.
"""

from cluster.clients.lock import Grant, Leader
from cluster.clients.queue import DeadLetter, QueueState
from cluster.discovery import Endpoint
from orrery_client.blocking import Kv, Locks, Message, Orrery, Queue, Queues, Services, Transaction
from orrery_client.client import AsyncOrrery
from orrery_client.errors import ClientError, Conflict, LockLost, NotGranted, Refused, Unavailable
from orrery_client.graph import AsyncGraph, Edge, Graph, Node, NodeNotFound, QueryTooLarge
from orrery_client.ids import IdsExhausted, InvalidId, parse_snowflake, parse_ulid, parse_uuid7, ulid, uuid7
from orrery_client.kv import AsyncKv, Change
from orrery_client.locks import AsyncLocks
from orrery_client.queues import AsyncQueues
from orrery_client.records import Condition, Delete, Lease, Put, Record, equals, held, missing, unchanged
from orrery_client.services import AsyncServices
from orrery_client.snowflakes import AsyncIds, AsyncSnowflakes, Ids, Snowflakes
from orrery_client.transaction import AsyncTransaction

__all__ = [
    "AsyncGraph",
    "AsyncIds",
    "AsyncKv",
    "AsyncLocks",
    "AsyncOrrery",
    "AsyncQueues",
    "AsyncServices",
    "AsyncSnowflakes",
    "AsyncTransaction",
    "Change",
    "ClientError",
    "Condition",
    "Conflict",
    "DeadLetter",
    "Delete",
    "Edge",
    "Endpoint",
    "Grant",
    "Graph",
    "Ids",
    "IdsExhausted",
    "InvalidId",
    "Kv",
    "Leader",
    "Lease",
    "LockLost",
    "Locks",
    "Message",
    "Node",
    "NodeNotFound",
    "NotGranted",
    "Orrery",
    "Put",
    "QueryTooLarge",
    "Queue",
    "QueueState",
    "Queues",
    "Record",
    "Refused",
    "Services",
    "Snowflakes",
    "Transaction",
    "Unavailable",
    "equals",
    "held",
    "missing",
    "parse_snowflake",
    "parse_ulid",
    "parse_uuid7",
    "ulid",
    "unchanged",
    "uuid7",
]
