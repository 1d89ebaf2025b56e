"""`/v1/session/`: creates, renews, destroys and lists sessions. Status codes are Consul's, also for invalid input."""

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass

from net.http import HttpError, Request, Response
from runtime import Randomness
from runtime.durations import parse_duration
from services.registry.api.consul.fields import Json, JsonFields, decode_body
from services.registry.api.consul.keyvalue import SESSION, KeyValueHandler
from services.registry.api.consul.query import ConsulQuery
from services.registry.api.consul.reads import JSON, LazyItems, encode_json
from services.registry.domain import NODE_CHECK_ID, fold_case
from services.registry.keyvalue.records import Behavior, Session
from services.registry.keyvalue.replica import ALL_SESSIONS, StoredSession
from services.registry.keyvalue.transaction import check_session_id

_NS_PER_S = 10**9
TTL_NS_MIN = 10 * _NS_PER_S
TTL_NS_MAX = 24 * 3600 * _NS_PER_S
LOCK_DELAY_NS_DEFAULT = 15 * _NS_PER_S
LOCK_DELAY_SECONDS_BELOW = 1000
"""The value below which Consul reads a lock delay as seconds instead of nanoseconds."""
CHECKS_MAX = 256
"""The maximum number of checks of a session. Each is a comparison in the transaction that creates the session."""
_UUID_GROUP_BYTES = (4, 2, 2, 2, 6)
_DEFAULT_CHECKS = (NODE_CHECK_ID,)


@dataclass(slots=True)
class SessionHandler(KeyValueHandler):
    """Serves `/v1/session/`."""

    random: Randomness

    async def create(self, http: Request, _: str, query: ConsulQuery) -> Response:
        body = decode_body(http.body or b"{}", "Session")
        session_id = "-".join(self.random.bytes(size).hex() for size in _UUID_GROUP_BYTES)
        session = _decode_session(body, session_id, self.sessions.shared_node)
        self.require("write", fold_case(session.node), SESSION)
        ttl_s = parse_ttl_s(session.ttl)
        self.check_scope(query)
        await self.sessions.create(session, ttl_s)
        return Response(200, encode_json({"ID": session_id}, pretty="pretty" in query), JSON)

    async def destroy(self, session_id: str, query: ConsulQuery) -> Response:
        check_session_id(session_id)
        if await self._find_writable(session_id, query) is not None:
            await self.sessions.destroy(session_id)
        return Response(200, encode_json(True, pretty="pretty" in query), JSON)

    async def renew(self, session_id: str, query: ConsulQuery) -> Response:
        check_session_id(session_id)
        stored = await self._find_writable(session_id, query)
        if stored is None or not await self.sessions.renew(session_id):
            raise HttpError(404, f"Session id '{session_id}' not found")
        return Response(200, encode_json([_session_json(stored)], pretty="pretty" in query), JSON)

    async def _find_writable(self, session_id: str, query: ConsulQuery) -> StoredSession | None:
        self.check_scope(query)
        await self.store.catch_up()
        stored = self.replica.sessions.get(session_id)
        if stored is not None:
            self.require("write", fold_case(stored.session.node), SESSION)
        return stored

    async def get(self, session_id: str, query: ConsulQuery) -> Response:
        check_session_id(session_id)
        return await self._respond(query, ("info", session_id), lambda: [session_id])

    async def list_all(self, _: str, query: ConsulQuery) -> Response:
        return await self._respond(query, "list", lambda: sorted(self.replica.sessions))

    async def list_of_node(self, node: str, query: ConsulQuery) -> Response:
        return await self._respond(query, ("node", node), lambda: self.replica.dependent_sessions(node, ""))

    async def _respond(self, query: ConsulQuery, key: Hashable, find_ids: Callable[[], Iterable[str]]) -> Response:
        def make() -> LazyItems:
            sessions = [self.replica.sessions[each] for each in find_ids() if each in self.replica.sessions]
            readable = (each for each in sessions if self.allows("read", fold_case(each.session.node), SESSION))
            return LazyItems(map(_session_json, readable))

        return await self.respond_with_list(query, ALL_SESSIONS, key, make)


def parse_ttl_s(text: str) -> float:
    """Returns a session's TTL in seconds, or 0 if it has none. Raises HttpError (500)."""
    try:
        ttl_ns = parse_duration(text) if text else 0
    except ValueError as error:
        raise HttpError(500, f"Session TTL '{text}' invalid: {error}") from None
    if ttl_ns and not TTL_NS_MIN <= ttl_ns <= TTL_NS_MAX:
        raise HttpError(500, f"Invalid Session TTL '{ttl_ns}', must be between [10s=24h0m0s]")
    return ttl_ns / _NS_PER_S


def _decode_session(body: JsonFields, session_id: str, default_node: str) -> Session:
    lock_delay_ns = body.get_duration_ns("LockDelay") if "LockDelay" in body else LOCK_DELAY_NS_DEFAULT
    if lock_delay_ns < LOCK_DELAY_SECONDS_BELOW:
        lock_delay_ns = max(lock_delay_ns * _NS_PER_S, -(2**63))
    name = body.get_string("Name")
    ttl = body.get_string("TTL")
    checks, node_checks = _decode_node_checks(body)
    service_checks = None
    if "ServiceChecks" in body:
        service_checks = tuple(check.get_string("ID") for check in body.get_objects("ServiceChecks"))
    node = body.get_string("Node") if "Node" in body else default_node
    behavior = body.get_string("Behavior") or Behavior.RELEASE
    if not node:
        raise HttpError(500, "Must provide Node")
    if behavior not in tuple(Behavior):
        raise HttpError(500, f"Invalid Behavior setting '{behavior}'")
    session = Session(
        session_id, name, node, lock_delay_ns, Behavior(behavior), ttl, checks, node_checks, service_checks
    )
    if len(session.check_ids) > CHECKS_MAX:
        raise HttpError(400, f"A session may have at most {CHECKS_MAX} checks")
    return session


def _decode_node_checks(body: JsonFields) -> tuple[tuple[str, ...] | None, tuple[str, ...]]:
    """Returns the deprecated `Checks` and `NodeChecks`. As in Consul, an empty list in either one empties both."""
    checks = body.get_strings("Checks") if body.is_present("Checks") else _DEFAULT_CHECKS
    node_checks = body.get_strings("NodeChecks") if body.is_present("NodeChecks") else _DEFAULT_CHECKS
    if not checks:
        return None, ()
    if checks == _DEFAULT_CHECKS or not node_checks:
        return None, node_checks
    return checks, node_checks


def _session_json(stored: StoredSession) -> dict[str, Json]:
    session = stored.session
    service_checks: Json = None
    if session.service_checks is not None:
        service_checks = [{"ID": check_id, "Namespace": ""} for check_id in session.service_checks]
    fields: dict[str, Json] = {
        "ID": session.id,
        "Name": session.name,
        "Node": session.node,
        "LockDelay": session.lock_delay_ns,
        "Behavior": session.behavior.value,
        "TTL": session.ttl,
        "NodeChecks": list(session.node_checks or ()),
        "ServiceChecks": service_checks,
    }
    if session.checks:
        fields["Checks"] = list(session.checks)
    fields["CreateIndex"] = stored.revision
    fields["ModifyIndex"] = stored.revision
    return fields
