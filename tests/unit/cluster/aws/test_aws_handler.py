"""The shared AWS handler, with a minimal API of the Query protocol."""

import re
from types import SimpleNamespace

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.config import AwsSection
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, AwsProtocol, Envelope, parse_query_request
from cluster.service.dev_config import STRICT
from cluster.users.authenticator import Authenticator
from cluster.users.records import Grant
from net.http import Headers, Request
from runtime.clock_offset import ClockOffset
from runtime.real import SystemClock, SystemRandomness
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline
from tests.unit.cluster.users.local_users import LocalUsers

ROOT_KEY = "orrery", "secret"


class SeatsApi(AwsHandler):
    envelope = Envelope(AwsProtocol.QUERY, "urn:seats")

    def __init__(self):
        users = LocalUsers("seats", SystemClock())
        users.set_user("ann", Grant("seats", ("write",)).for_name(b"1A"))
        key = users.commit(lambda change: change.add_access_key("ann"))
        self.ann = key.id, key.secret
        process = SimpleNamespace(
            runtime=SimpleNamespace(clock=SystemClock()), clock_offset=ClockOffset(), tls=None, users=users, dev=STRICT
        )
        pipeline = new_pipeline(authenticator=Authenticator(users.access, users.logins))
        authenticator = AwsAuthenticator(process, AwsSection(root_secret_key="secret"))
        super().__init__(pipeline.protocol("seats", "Seats"), authenticator, SystemRandomness())
        self.add_operation("Reserve", "Reserve", is_write=True)
        self.recorder = Recorder(pipeline)

    async def decode(self, request):
        if request.operation is self.unknown:
            raise AwsError("InvalidAction", "The action is not valid.")
        seat = parse_query_request(request.http)[1]["Seat"]
        request.add_resource(seat)
        return seat

    async def execute(self, request, decoded):
        request.require("write", decoded)
        return request.envelope.query_response("Reserve", None, request.request_id)

    async def send(self, form, key=ROOT_KEY, service="seats"):
        request = AWSRequest("POST", "http://localhost:1/", data=form.encode())
        if key is not None:
            SigV4Auth(Credentials(*key), service, "us-east-1").add_auth(request)
        headers = [("host", "localhost:1"), *((name.lower(), value) for name, value in request.headers.items())]
        return await self(Request("POST", "/", Headers(headers), form.encode(), "1.1", "10.0.0.1:7"))


def audit_entries(caplog):
    return [(each.audit, each.user, each.peer) for each in caplog.records if hasattr(each, "audit")]


async def test_requests_have_users_resources_and_distinct_ids():
    api = SeatsApi()
    responses = [await api.send("Action=Reserve&Seat=1A", key) for key in (ROOT_KEY, api.ann)]
    ids = {dict(each.headers)["x-amzn-requestid"] for each in responses}
    assert [bool(re.fullmatch("[0-9a-f]{32}", each)) for each in ids] == [True, True]
    assert api.recorder.summary() == [("Reserve", ["1A"], "ok", "")] * 2
    assert [each.user for each in api.recorder.requests] == ["root", "ann"]


@pytest.mark.parametrize(
    ("key", "code", "event", "user"),
    [
        (None, "MissingAuthenticationTokenException", "request denied", "anonymous"),
        (("orrery", "wrong"), "InvalidSignatureException", "login failed", ""),
        (("other", "secret"), "UnrecognizedClientException", "login failed", ""),
    ],
)
async def test_a_failed_login_has_its_operation_and_is_audited_once(caplog, key, code, event, user):
    api = SeatsApi()
    assert (await api.send("Seat=1A&Action=Reserve", key)).status == 403
    assert api.recorder.summary() == [("Reserve", [], "denied", code)]
    assert audit_entries(caplog) == [(event, user, "10.0.0.1:7")]


async def test_a_missing_grant_is_audited_once(caplog):
    api = SeatsApi()
    response = await api.send("Action=Reserve&Seat=2B", api.ann)
    assert b"<Code>AccessDenied</Code><Message>User ann is not authorized to write this resource." in response.body
    assert api.recorder.summary() == [("Reserve", ["2B"], "denied", "AccessDeniedException")]
    assert audit_entries(caplog) == [("request denied", "ann", "10.0.0.1:7")]


async def test_unknown_operations_and_unexpected_errors_are_finished():
    api = SeatsApi()
    assert [(await api.send(form)).status for form in ("Action=Invented", "Action=Reserve")] == [400, 500]
    assert api.recorder.summary() == [
        ("unknown", ["Invented"], "rejected", "InvalidAction"),
        ("Reserve", [], "failed", ""),
    ]


async def test_sts_requests_have_their_own_protocol(caplog):
    api = SeatsApi()
    identity = await api.send("Action=GetCallerIdentity", service="sts")
    assert b"<Arn>arn:aws:iam::000000000000:root</Arn>" in identity.body
    await api.send("Action=GetCallerIdentity", ("orrery", "wrong"), "sts")
    await api.send("Action=AssumeRole&RoleArn=arn:aws:iam::000000000000:role/root", api.ann, "sts")
    await api.send("Action=Reserve", service="sts")
    assert api.recorder.summary() == [
        ("GetCallerIdentity", [], "ok", ""),
        ("GetCallerIdentity", [], "denied", "InvalidSignatureException"),
        ("AssumeRole", ["root"], "denied", "AccessDenied"),
        ("unknown", ["Reserve"], "rejected", "InvalidAction"),
    ]
    assert {each.operation.protocol.name for each in api.recorder.requests} == {"sts"}
    assert api.recorder.requests[0].operation.span_name == "STS.GetCallerIdentity"
    assert [event for event, _, _ in audit_entries(caplog)] == ["login failed", "request denied"]
