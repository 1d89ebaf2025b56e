"""The SNS API in the Query protocol, and the certificate that verifies its messages."""

import asyncio
import re

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.classifier import signed_api
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, AwsProtocol, Envelope, parse_query_request
from cluster.aws.query import nest_parameters
from cluster.aws.regions import arn_region
from cluster.pipeline import AccessDenied, Pipeline
from cluster.replica import CommandRefused, ReplicaError
from net.http import Response
from runtime.pacing import CooperativeYielder
from services.notifications.api import sns_mobile, sns_publish, sns_subscriptions, sns_topics
from services.notifications.api.call import Call, Parameters, SnsRequest
from services.notifications.api.faults import SnsFaultSupport
from services.notifications.sns.commands import CONFLICT
from services.notifications.sns.store import TopicStore

REQUEST_BYTES_MAX = 4 << 20
"""The maximum size of a form. Percent-encoding can triple the size of a message."""
IMMEDIATE_BYTES_MAX = 8 << 10
"""Larger forms are decoded in turns, so that a burst of them does not delay other requests."""
REQUESTS_MAX = 256
"""The requests that a node decodes and executes at a time. A decoded form can take 80 times its size."""
CONFLICTS_MAX = 50
GET_CERTIFICATE = "GetSigningCertificate"
_LEVEL_BYTES = 200
"""The memory of one level of a nested parameter."""
_ACTIONS = sns_topics.ACTIONS | sns_subscriptions.ACTIONS | sns_publish.ACTIONS | sns_mobile.ACTIONS
_LINKS = ("ConfirmSubscription", "Unsubscribe", GET_CERTIFICATE)
_RESOURCE_PARAMETERS = {
    "TopicArn",
    "TargetArn",
    "SubscriptionArn",
    "ResourceArn",
    "PlatformApplicationArn",
    "EndpointArn",
}
_TOPIC_PARAMETERS = ("TopicArn", "TargetArn", "ResourceArn", "SubscriptionArn", "Name")
_match_topic = re.compile(r"(?:(?:[^:]*:){5})?([^:]{0,256})").match
"""Captures the topic's name in an ARN or in a plain name."""
_find_non_xml = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]").search
_STATUSES = {
    "InvalidParameter": 400,
    "NotFound": 404,
    **dict.fromkeys(("TopicLimitExceeded", "SubscriptionLimitExceeded", "FilterPolicyLimitExceeded"), 403),
}


class SnsApi(AwsHandler[SnsRequest, Call]):
    """Serves SNS. The resource of a request is the name of its topic."""

    envelope = Envelope(AwsProtocol.QUERY, "http://sns.amazonaws.com/doc/2010-03-31/")
    request_type = SnsRequest
    request_id_format = "########-####-4###-a###-%012x"

    def __init__(self, pipeline: Pipeline, authenticator: AwsAuthenticator, store: TopicStore) -> None:
        super().__init__(pipeline.protocol("sns", "SNS"), authenticator, store.random)
        self._store = store
        self._yielder = CooperativeYielder(asyncio.Lock())
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._delayed: set[SnsRequest] = set()
        self.faults = SnsFaultSupport(self.protocol)
        self.protocol.fault_support = self.faults
        for name in (*_ACTIONS, GET_CERTIFICATE):
            self.add_operation(name, name, is_write=not name.startswith(("Get", "List", "Check")))

    def route(self, request: SnsRequest) -> str:
        is_certificate = request.http.target.startswith("/SimpleNotificationService-")
        return GET_CERTIFICATE if is_certificate else super().route(request)

    async def serve(self, request: SnsRequest) -> Response:
        return await self.serve_in_slot(request, self._slots, self._delayed)

    async def authenticate(self, request: SnsRequest) -> None:
        http = request.http
        if request.operation.name in _LINKS and not signed_api(http.headers.get("authorization", ""), http.target):
            request.is_link = True
            request.user = "anonymous"
        else:
            await super().authenticate(request)

    async def decode(self, request: SnsRequest) -> Call:
        if request.operation.name == GET_CERTIFICATE:
            return Call(request, Parameters({}), self._store)
        if len(request.http.body) > REQUEST_BYTES_MAX:
            raise AwsError("InvalidParameter", "Invalid parameter: Message too long")
        if len(request.http.body) > IMMEDIATE_BYTES_MAX:
            await self._yielder.wait_for_turn()
        action, parameters = parse_query_request(request.http)
        if request.operation is self.unknown or action != request.operation.name:
            raise AwsError("InvalidAction", f"The action {action[:100]} is not supported.")
        for name, value in parameters.items():  # Responses repeat all other parameters.
            if not name.endswith(("Message", "StringValue")) and _find_non_xml(value):
                raise AwsError("InvalidParameter", "Invalid parameter: a value contains a control character")
        if self.protocol.pipeline.is_active and action not in sns_mobile.ACTIONS:
            topic_reference = next((parameters[name] for name in _TOPIC_PARAMETERS if name in parameters), "")
            match = _match_topic(topic_reference)
            request.add_resource(match[1] if match else "")
        # A name such as `Tags.member.1.Key` has one level more than it has periods.
        levels = len(parameters) + "".join(parameters).count(".")
        request.decoded_bytes = len(request.http.body) + _LEVEL_BYTES * levels
        call = Call(request, Parameters(nest_parameters(parameters)), self._store)
        for name in _RESOURCE_PARAMETERS & parameters.keys():
            region = arn_region(parameters[name])
            if self._store.regions.rejects(call.region, region):
                reason = f"the ARN is in {region[:100]}, but the request is signed for {call.region}"
                raise AwsError("InvalidParameter", f"Invalid parameter: {name} Reason: {reason}")
        return call

    async def execute(self, request: SnsRequest, decoded: Call) -> Response:
        action = request.operation.name
        if action == GET_CERTIFICATE:
            signer = await self._store.signer()
            if request.http.path != signer.certificate_path:
                raise AwsError("NotFound", "The certificate does not exist", 404)
            return Response(200, signer.certificate, "text/plain")
        for _ in range(CONFLICTS_MAX):
            try:
                output = await _ACTIONS[action](decoded)
                if not request.operation.is_write:  # The reads that share a barrier would all be rendered at once.
                    await self._yielder.wait_for_turn()
                return self.envelope.query_response(action, output, request.request_id)
            except CommandRefused as refused:
                if refused.code != CONFLICT:
                    raise
        raise AwsError("Throttling", "The resource is being changed by too many requests.")

    def convert_error(self, request: SnsRequest, error: Exception) -> AwsError | None:
        if isinstance(error, ValueError):
            return AwsError("InvalidParameter", str(error)[:1000])
        if isinstance(error, CommandRefused):
            return AwsError(error.code, error.message, _STATUSES[error.code])
        if isinstance(error, ReplicaError):
            return AwsError("InternalError", str(error), 500)
        if isinstance(error, AccessDenied):
            message = f"User {error.user} is not authorized to {error.action} this resource."
            return AwsError("AuthorizationError", message, 403)
        return super().convert_error(request, error)
