"""The SNS actions for mobile push and SMS. No push or SMS gateway is contacted: messages go to the inbox.

The actions need the grant `read` or `write` on the inbox.
"""

import re
from collections.abc import Callable, Mapping
from functools import partial

from cluster.aws.protocols import AwsError
from cluster.aws.regions import UPGRADE_REQUIRED, RegionOf, arn_region, plain_name, qualify
from cluster.aws.sts import ACCOUNT_ID
from cluster.spec import AWS_REGION
from net.s3.xml_documents import Content
from services.notifications.api.call import Action, Call, Result, attributes_result
from services.notifications.api.sns_subscriptions import phone_number
from services.notifications.permissions import INBOX
from services.notifications.sns.commands import PutResource
from services.notifications.sns.records import Resource, new_id
from services.notifications.sns.store import invalid

_PLATFORMS = ("ADM", "APNS", "APNS_SANDBOX", "APNS_VOIP", "APNS_VOIP_SANDBOX", "BAIDU", "GCM", "MPNS", "WNS")
VALUE_BYTES_MAX = 2048
_CREDENTIALS = ("PlatformPrincipal", "PlatformCredential")
"""Attributes that are accepted but not stored, because no action returns them."""
_ATTRIBUTES = {
    "app": (
        *("Enabled", "EventEndpointCreated", "EventEndpointDeleted", "EventEndpointUpdated", "EventDeliveryFailure"),
        *("SuccessFeedbackRoleArn", "FailureFeedbackRoleArn", "SuccessFeedbackSampleRate", "ApplePlatformTeamID"),
        "ApplePlatformBundleID",
    ),
    "endpoint": ("Enabled", "Token", "CustomUserData", "ChannelId", "UserId"),
}
_SMS_PATTERNS = {
    "MonthlySpendLimit": r"[0-9]{1,9}(\.[0-9]{1,2})?",
    "DeliveryStatusIAMRole": r"[!-~]{0,2048}",
    "DeliveryStatusSuccessSamplingRate": r"100|[0-9]{0,2}",
    "DefaultSenderID": r"((?=.{0,10}[A-Za-z])[A-Za-z0-9-]{1,11})?",
    "DefaultSMSType": "Promotional|Transactional",
    "UsageReportS3Bucket": r"[a-z0-9.-]{0,63}",
}
_SMS_DEFAULTS = Resource("sms", "", {"MonthlySpendLimit": "1"})
_APPLICATION = "PlatformApplication"
_ENDPOINT = "Endpoint"
_PATH_PATTERNS = {_APPLICATION: "app(/[^/]+){2}", _ENDPOINT: "endpoint(/[^/]+){3}"}
NAME_CHARACTERS_MAX = 256


async def _resources(call: Call) -> dict[str, Resource]:
    call.request.require("write" if call.request.operation.is_write else "read", None, INBOX)
    state = await call.store.read_for_listing()
    return state.resources


def _path(call: Call, kind: str) -> str:
    path = ":".join(call.input.arn(f"{kind}Arn"))
    if not re.fullmatch(_PATH_PATTERNS[kind], path):
        raise invalid(f"{kind}Arn Reason: Wrong number of slashes in relative portion of the ARN.")
    return path


def stored_path(
    resolve: Callable[[str, RegionOf], str], resources: Mapping[str, Resource], region: str, path: str
) -> str:
    """Returns a path with the stored name of its application. `resolve` is a method of `Regions`."""
    parts = path.split("/", 3)
    if len(parts) < 3:
        return path

    def with_name(name: str) -> str:
        return "/".join([*parts[:2], name, *parts[3:]])

    def region_of(name: str) -> str | None:
        resource = resources.get(with_name(name))
        return None if resource is None else arn_region(resource.arn)

    return with_name(resolve(qualify(region, parts[2]), region_of))


def _kind(call: Call) -> str:
    """Returns the kind of resource that an action such as `GetEndpointAttributes` or `DeleteEndpoint` names."""
    if call.request.operation.name.endswith((_APPLICATION, "ApplicationAttributes")):
        return _APPLICATION
    return _ENDPOINT


async def _find(call: Call, kind: str) -> Resource | None:
    resources = await _resources(call)
    region = arn_region(call.input.text(f"{kind}Arn"))
    return resources.get(stored_path(call.store.regions.find, resources, region, _path(call, kind)))


async def _require(call: Call, kind: str) -> Resource:
    resource = await _find(call, kind)
    if resource is None:
        raise AwsError("NotFound", f"{kind} does not exist", 404)
    return resource


def _required_attributes(call: Call, parameter: str = "Attributes") -> dict[str, str]:
    if not (attributes := call.input.mapping(parameter)):
        problem = "Value null at 'attributes' failed to satisfy constraint: Member must not be null"
        raise AwsError("ValidationError", f"1 validation error detected: {problem}")
    return attributes


def _changed(old: Resource, changes: dict[str, str]) -> Resource:
    """Returns an application or an endpoint with changed attributes. An empty value removes an attribute."""
    kind = old.path.partition("/")[0]
    attributes = dict(old.attributes)
    for name, value in changes.items():
        if kind == "app" and name in _CREDENTIALS:
            continue
        if name not in _ATTRIBUTES[kind]:
            raise invalid(f"Attributes Reason: Invalid attribute name: {name}")
        subject = f"Attributes Reason: Invalid value for attribute: {name}"
        if len(value.encode()) > VALUE_BYTES_MAX:
            raise invalid(f"{subject}: must be at most {VALUE_BYTES_MAX} bytes long in UTF-8 encoding")
        if name == "Enabled" and value.lower() not in ("true", "false"):
            raise invalid(subject)
        if name == "Token" and not value:
            raise invalid(subject)
        attributes[name] = value.lower() if name == "Enabled" else value
    return Resource(old.path, old.arn, {name: value for name, value in attributes.items() if value})


def _new(region: str, path: str) -> Resource:
    plain_path = "/".join(map(plain_name, path.split("/")))
    return Resource(path, f"arn:aws:sns:{region}:{ACCOUNT_ID}:{plain_path}", {"Enabled": "true"})


async def _save(call: Call, old: Resource | None, new: Resource) -> None:
    call.store.require_free_space()
    await call.store.shard.propose(PutResource(new.path, old, new))


async def _create_application(call: Call) -> Result:
    resources = await _resources(call)
    name = call.input.text("Name")
    platform = call.input.text("Platform")
    attributes = _required_attributes(call)
    if not name:
        raise invalid(f"{name} Reason: cannot be empty")
    if len(name) > NAME_CHARACTERS_MAX:
        raise invalid(f"{name} Reason: must be at most {NAME_CHARACTERS_MAX} characters long")
    if not re.fullmatch(r"[A-Za-z0-9._-]+", name):
        raise invalid(f"{name} Reason: must contain only characters 'a'-'z', 'A'-'Z', '0'-'9', '_', '-', and '.'")
    if platform not in _PLATFORMS:
        raise invalid(f"Platform Reason: {platform} is not supported")
    has_principal = "PlatformPrincipal" in attributes
    has_credential = "PlatformCredential" in attributes
    if has_principal and not has_credential:
        raise invalid("Attributes Reason: PlatformPrincipal attribute provided without PlatformCredential")
    if has_credential and not has_principal and platform != "GCM":
        raise invalid("Attributes Reason: PlatformCredential attribute provided without PlatformPrincipal")
    plain_path = f"app/{platform}/{name}"
    path = stored_path(call.store.regions.place, resources, call.region, plain_path)
    old = resources.get(path)
    new = _changed(old or _new(call.region or AWS_REGION, path), attributes)
    if old is None:
        if path != plain_path and not await call.store.regions.are_supported():
            raise invalid(f"Name Reason: {UPGRADE_REQUIRED}")
        await _save(call, None, new)
    elif new != old:
        raise invalid("Name Reason: An application with the same name but different properties already exists")
    return [("PlatformApplicationArn", new.arn)]


async def _create_endpoint(call: Call) -> Result:
    application = await _require(call, _APPLICATION)
    resources = call.store.shard.state.resources
    attributes = {name: call.input.text(name) for name in ("Token", "CustomUserData")}
    path = f"endpoint{application.path.removeprefix('app')}/{new_id(call.store.random)}"
    new = _changed(_new(arn_region(application.arn), path), attributes | call.input.mapping("Attributes"))
    old = next(filter(new.has_same_token, resources.values()), None)
    if old is None:
        await _save(call, None, new)
        return [("EndpointArn", new.arn)]
    if new.attributes != old.attributes:
        raise invalid(f"Token Reason: Endpoint {old.arn} already exists with the same Token, but different attributes.")
    return [("EndpointArn", old.arn)]


async def _get_attributes(call: Call) -> Result:
    resource = await _require(call, _kind(call))
    return attributes_result(resource.attributes)


async def _set_attributes(call: Call) -> Result:
    _path(call, _kind(call))  # AWS reports an invalid ARN first, then missing attributes, then a missing resource.
    changes = _required_attributes(call)
    old = await _require(call, _kind(call))
    await _save(call, old, _changed(old, changes))
    return None


async def _delete(call: Call) -> Result:
    if old := await _find(call, _kind(call)):
        await call.store.shard.propose(PutResource(old.path, old, None))
    return None


async def _list(call: Call) -> Result:
    if call.request.operation.name == "ListPlatformApplications":
        resources = await _resources(call)
        kind = _APPLICATION
        is_listed = partial(call.store.regions.lists, call.region)
        applications = [resource for resource in resources.values() if resource.path.startswith("app/")]
        paths = [application.path for application in applications if is_listed(arn_region(application.arn))]
    else:
        parent = await _require(call, _APPLICATION)
        resources = call.store.shard.state.resources
        kind = _ENDPOINT
        paths = [path for path, resource in resources.items() if resource.application == parent.path]

    def render(path: str) -> Content:
        return [(f"{kind}Arn", resources[path].arn), *attributes_result(resources[path].attributes)]

    return call.page(f"{kind}s", paths, render)


async def _get_sms_attributes(call: Call) -> Result:
    resources = await _resources(call)
    stored = resources.get("sms", _SMS_DEFAULTS).attributes
    names = call.input.texts("attributes") or list(stored)
    return attributes_result({name: stored[name] for name in names if stored.get(name)}, "attributes")


async def _set_sms_attributes(call: Call) -> Result:
    resources = await _resources(call)
    old = resources.get("sms")
    changes = _required_attributes(call, "attributes")
    for name, value in changes.items():
        if name not in _SMS_PATTERNS:
            raise ValueError(f"{name} is not a valid attribute")
        if not re.fullmatch(_SMS_PATTERNS[name], value):
            raise ValueError(f"{name} is invalid")
    current = old or _SMS_DEFAULTS
    await _save(call, old, Resource("sms", "", current.attributes | changes))
    return []


async def _query_opt_outs(call: Call) -> Result:
    """A number opts out by replying to an SMS. The inbox cannot reply, so no number has opted out."""
    await _resources(call)
    action = call.request.operation.name
    if action == "ListPhoneNumbersOptedOut":
        return [("phoneNumbers", [])]
    if not phone_number(call.input.text("phoneNumber")):
        raise invalid("PhoneNumber Reason: input incorrectly formatted")
    if action == "OptInPhoneNumber":
        return []
    return [("isOptedOut", False)]


ACTIONS: dict[str, Action] = {
    "CreatePlatformApplication": _create_application,
    "CreatePlatformEndpoint": _create_endpoint,
    **dict.fromkeys(("GetPlatformApplicationAttributes", "GetEndpointAttributes"), _get_attributes),
    **dict.fromkeys(("SetPlatformApplicationAttributes", "SetEndpointAttributes"), _set_attributes),
    **dict.fromkeys(("DeletePlatformApplication", "DeleteEndpoint"), _delete),
    **dict.fromkeys(("ListPlatformApplications", "ListEndpointsByPlatformApplication"), _list),
    "GetSMSAttributes": _get_sms_attributes,
    "SetSMSAttributes": _set_sms_attributes,
    **dict.fromkeys(("CheckIfPhoneNumberIsOptedOut", "ListPhoneNumbersOptedOut", "OptInPhoneNumber"), _query_opt_outs),
}
