"""Prometheus's `/api/v1/rules` and `/api/v1/alerts`, and the gRPC and JSON API for rule files."""

import asyncio
import re
from collections.abc import Mapping
from functools import partial
from urllib.parse import parse_qs

import grpc
import grpc.aio

from cluster.pb.orrery.telemetry.v1 import rules_pb2 as pb
from cluster.pipeline.permissions import READ
from cluster.pipeline.rest import RestDispatcher, plain_route
from cluster.replica import CommandRefused, ReplicaError
from net.http import Request, Response, json_response
from net.rpc.servicers import add_servicer, with_status_codes
from services.telemetry.promql import format_value
from services.telemetry.rules.alertmanager_payloads import format_time
from services.telemetry.rules.catalog import UPLOADED_PREFIX
from services.telemetry.rules.files import AlertingRule, RecordingRule, RuleFileError
from services.telemetry.rules.manager import BARRIER_TIMEOUT_S, RuleManager
from services.telemetry.rules.state import (
    NOT_EVALUATED,
    Alert,
    DeleteRuleFile,
    PutRuleFile,
    RuleGroupStatus,
    RuleStatus,
)

PARAMETERS_MAX = 128

_FILE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")


class RuleFileNotFound(Exception):
    """No uploaded rule file has the requested name."""

    def __init__(self, name: str) -> None:
        super().__init__(f"there is no uploaded rule file {name[:128]!r}")


_CODES = {
    RuleFileError: grpc.StatusCode.INVALID_ARGUMENT,
    RuleFileNotFound: grpc.StatusCode.NOT_FOUND,
    CommandRefused: grpc.StatusCode.RESOURCE_EXHAUSTED,
    ReplicaError: grpc.StatusCode.UNAVAILABLE,
}


class RulesApi:
    """Serves rules and alerts from the local replica, and the service `orrery.telemetry.v1.Rules`."""

    def __init__(self, manager: RuleManager) -> None:
        self._manager = manager
        self._parsing = asyncio.Lock()
        """The lock that lets only one uploaded rule file be parsed at a time, to limit memory and CPU use."""

    def add_routes(self, rest: RestDispatcher) -> None:
        rest.add("GET /api/v1/rules", "rules", plain_route(self._handle_rules), READ)
        rest.add("GET /api/v1/alerts", "alerts", plain_route(self._alerts), READ)

    def register(self, server: grpc.aio.Server) -> None:
        add_servicer(server, pb.DESCRIPTOR.services_by_name["Rules"], self, partial(with_status_codes, _CODES))

    async def put_rule_file(self, request: pb.RuleFile) -> pb.RuleFile:
        if not _FILE_NAME.fullmatch(request.name):
            raise RuleFileError("a file name has 1 to 128 letters, digits, dots, hyphens and underscores")
        async with self._parsing:
            await self._manager.catalog.parse(request.name, request.text)
        self._manager.application_changes += 1
        await self._manager.shard.propose(PutRuleFile(request.name, request.text))
        return request

    async def get_rule_file(self, request: pb.RuleFileRequest) -> pb.RuleFile:
        files = await self._files()
        if request.name not in files:
            raise RuleFileNotFound(request.name)
        return pb.RuleFile(name=request.name, text=files[request.name])

    async def delete_rule_file(self, request: pb.RuleFileRequest) -> pb.DeleteRuleFileResponse:
        name = request.name.removeprefix(UPLOADED_PREFIX)
        self._manager.application_changes += 1
        if not _FILE_NAME.fullmatch(name) or not await self._manager.shard.propose(DeleteRuleFile(name)):
            raise RuleFileNotFound(name)
        return pb.DeleteRuleFileResponse()

    async def list_rule_files(self, _: pb.ListRuleFilesRequest) -> pb.ListRuleFilesResponse:
        files = sorted((await self._files()).items())
        return pb.ListRuleFilesResponse(files=[pb.RuleFile(name=name, text=text) for name, text in files])

    async def _files(self) -> Mapping[str, str]:
        await self._manager.replica.read_barrier(timeout_s=BARRIER_TIMEOUT_S)
        return self._manager.state.files

    async def _alerts(self, _: Request) -> Response:
        warnings = await self._manager.read_barrier()
        alerts = []
        for alert in [*self._manager.state.alerts()]:
            alerts.append(_alert_json(alert))
            if len(alerts) % 256 == 0:
                await asyncio.sleep(0)
        return _success_response({"alerts": alerts}, warnings)

    async def _handle_rules(self, request: Request) -> Response:
        try:
            query = parse_qs(request.query, max_num_fields=PARAMETERS_MAX)
        except ValueError as error:
            return _bad_request(f"error parsing form values: {error}")
        kind = query.get("type", [""])[0].lower()
        if kind not in ("", "alert", "record"):
            return _bad_request('invalid parameter "type": expected "alert" or "record"')
        if unsupported := sorted(query.keys() & {"match[]", "group_next_token"}):
            return _bad_request(f'the parameter "{unsupported[0]}" is not supported')
        with_alerts = query.get("exclude_alerts", [""])[0].lower() not in ("true", "1")

        def is_selected(parameter: str, value: str) -> bool:
            return value in query.get(parameter, [value])

        warnings = await self._manager.read_barrier()
        groups = []
        for group in await self._manager.catalog.groups(self._manager.state.files):
            await asyncio.sleep(0)
            status = self._manager.state.groups.get(group.key, NOT_EVALUATED)
            rules = [
                _rule_json(rule, status, with_alerts=with_alerts)
                for rule in group.rules
                if is_selected("rule_name[]", rule.name)
                and is_selected("rule_group[]", group.name)
                and is_selected("file[]", group.file)
                and kind in ("", "alert" if isinstance(rule, AlertingRule) else "record")
            ]
            if rules:
                groups.append(
                    {
                        "name": group.name,
                        "file": group.file,
                        "rules": rules,
                        "interval": group.interval_ms / 1000,
                        "limit": group.limit,
                        "evaluationTime": sum(rule.duration_s for rule in status.rules.values()),
                        "lastEvaluation": format_time(status.time_ms if status.rules else None),
                    }
                )
        return _success_response({"groups": groups}, warnings)


def _rule_json(rule: RecordingRule | AlertingRule, group: RuleGroupStatus, *, with_alerts: bool) -> dict[str, object]:
    status = group.rules.get(rule.key, RuleStatus())
    is_evaluated = rule.key in group.rules
    if status.error:
        health = "err"
    elif is_evaluated:
        health = "ok"
    else:
        health = "unknown"
    fields: dict[str, object] = {
        "name": rule.name,
        "query": rule.query,
        "health": health,
        "evaluationTime": status.duration_s,
        "lastEvaluation": format_time(group.time_ms if is_evaluated else None),
    }
    if status.error:
        fields["lastError"] = status.error
    if isinstance(rule, RecordingRule):
        return fields | {"type": "recording", "labels": rule.labels}
    if any(alert.state == "firing" for alert in status.alerts):
        state = "firing"
    elif status.alerts:
        state = "pending"
    else:
        state = "inactive"
    return fields | {
        "type": "alerting",
        "state": state,
        "duration": rule.for_ms / 1000,
        "keepFiringFor": rule.keep_firing_for_ms / 1000,
        "labels": {name: template.source for name, template in rule.labels.items()},
        "annotations": {name: template.source for name, template in rule.annotations.items()},
        "alerts": [_alert_json(alert) for alert in status.alerts] if with_alerts else [],
    }


def _alert_json(alert: Alert) -> dict[str, object]:
    fields: dict[str, object] = {
        "labels": dict(alert.labels),
        "annotations": dict(alert.annotations),
        "state": alert.state,
        "activeAt": format_time(alert.active_at_ms),
        "value": format_value(alert.value),
    }
    if alert.keep_firing_since_ms is not None:
        fields["keepFiringSince"] = format_time(alert.keep_firing_since_ms)
    return fields


def _success_response(data: object, warnings: list[str]) -> Response:
    body = {"status": "success", "data": data, **({"warnings": warnings} if warnings else {})}
    return json_response(body)


def _bad_request(message: str) -> Response:
    return json_response({"status": "error", "errorType": "bad_data", "error": message}, 400)
