"""SES's operations other than sending: templates, identities, configuration sets and statistics.

Statistics count the recipients of the SES messages that are in the inbox, so deleting mail lowers them.
"""

from base64 import b64encode
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any, NamedTuple

from services.notifications.mail.inbox import Inbox, is_from_ses
from services.notifications.ses import shapes
from services.notifications.ses.state import ResourceStore, not_found

PAGE_ITEMS_MAX = 1000
_QUOTA = {"Max24HourSend": 1e9, "MaxSendRate": 1e4}
"""Neither limit is enforced. django-ses throttles itself to a fraction of the rate."""
_ACCOUNT = {"EnforcementStatus": "HEALTHY", "ProductionAccessEnabled": True, "SendingEnabled": True}
_DAY_S = 86_400
_STATISTICS_DAYS = 14
_STATISTICS_INTERVAL_S = 900


class Route(NamedTuple):
    """An operation. The key of a route is its action in version 1, and its method and path in version 2."""

    shape: type[shapes.Shape]
    handler: Callable[[Any], Awaitable[Any]]
    name: str = ""
    """The operation's name, if it differs from the key."""


class ResourceOperations:
    """The handlers. Those of version 1 return XML content, and those of version 2 a JSON value."""

    def __init__(self, store: ResourceStore, inbox: Inbox) -> None:
        self._store = store
        self._inbox = inbox
        self.routes = {
            "CreateTemplate": Route(shapes.PutTemplateV1, self._create_template_v1),
            "UpdateTemplate": Route(shapes.PutTemplateV1, self._update_template_v1),
            "GetTemplate": Route(shapes.TemplateNameV1, self._get_template_v1),
            "DeleteTemplate": Route(shapes.TemplateNameV1, self._delete_template_v1),
            "ListTemplates": Route(shapes.ListV1, self._list_templates_v1),
            "VerifyEmailIdentity": Route(shapes.VerifyEmail, self._verify_email),
            "VerifyEmailAddress": Route(shapes.VerifyEmail, self._verify_email),
            "VerifyDomainIdentity": Route(shapes.VerifyDomain, self._verify_domain),
            "GetIdentityVerificationAttributes": Route(shapes.Identities, _verification_attributes),
            "ListIdentities": Route(shapes.ListIdentities, self._list_identities_v1),
            "ListVerifiedEmailAddresses": Route(shapes.Shape, self._list_addresses),
            "DeleteIdentity": Route(shapes.Identity, self._delete_identity_v1),
            "DeleteVerifiedEmailAddress": Route(shapes.VerifyEmail, self._delete_address),
            "CreateConfigurationSet": Route(shapes.ConfigurationSet, _ignore),
            "DeleteConfigurationSet": Route(shapes.ConfigurationSet, _ignore),
            "GetSendQuota": Route(shapes.Shape, self._get_quota),
            "GetSendStatistics": Route(shapes.Shape, self._get_statistics),
            "POST templates": Route(shapes.CreateTemplate, self._create_template, "CreateEmailTemplate"),
            "PUT templates/*": Route(shapes.UpdateTemplate, self._update_template, "UpdateEmailTemplate"),
            "GET templates/*": Route(shapes.Named, self._get_template, "GetEmailTemplate"),
            "DELETE templates/*": Route(shapes.Named, self._delete_template, "DeleteEmailTemplate"),
            "GET templates": Route(shapes.List, self._list_templates, "ListEmailTemplates"),
            "POST identities": Route(shapes.CreateIdentity, self._create_identity, "CreateEmailIdentity"),
            "GET identities/*": Route(shapes.Named, self._get_identity, "GetEmailIdentity"),
            "DELETE identities/*": Route(shapes.Named, self._delete_identity, "DeleteEmailIdentity"),
            "GET identities": Route(shapes.List, self._list_identities, "ListEmailIdentities"),
            "POST list-identities": Route(shapes.List, self._list_identities, "ListEmailIdentities"),
            "POST configuration-sets": Route(shapes.ConfigurationSet, _ignore, "CreateConfigurationSet"),
            "DELETE configuration-sets/*": Route(shapes.Named, _ignore, "DeleteConfigurationSet"),
            "GET account": Route(shapes.Shape, self._get_account, "GetAccount"),
        }

    # Templates

    async def _create_template_v1(self, shape: shapes.PutTemplateV1) -> None:
        await self._store.put("template", shape.template.template_name, shape.template.parts, "absent")

    async def _update_template_v1(self, shape: shapes.PutTemplateV1) -> None:
        await self._store.put("template", shape.template.template_name, shape.template.parts, "present")

    async def _get_template_v1(self, shape: shapes.TemplateNameV1) -> list[Any]:
        parts = await self._store.get("template", shape.template_name)
        fields = zip(("SubjectPart", "TextPart", "HtmlPart"), parts, strict=True)
        present = [(name, text) for name, text in fields if text]
        return [("Template", [("TemplateName", shape.template_name), *present])]

    async def _delete_template_v1(self, shape: shapes.TemplateNameV1) -> None:
        await self._store.delete("template", shape.template_name)

    async def _list_templates_v1(self, shape: shapes.ListV1) -> list[Any]:
        times_ms = await self._store.creation_times_ms("template")
        names, continuation = _page(times_ms, shape.next_token, int(shape.max_items))
        members = []
        for name in names:
            created = _format_time(times_ms[name] // 1000)
            members.append(("member", [("Name", name), ("CreatedTimestamp", created)]))
        return [("TemplatesMetadata", members), *continuation.items()]

    async def _create_template(self, shape: shapes.CreateTemplate) -> None:
        await self._store.put("template", shape.template_name, shape.template_content.parts, "absent")

    async def _update_template(self, shape: shapes.UpdateTemplate) -> None:
        await self._store.put("template", shape.name, shape.template_content.parts, "present")

    async def _get_template(self, shape: shapes.Named) -> dict[str, Any]:
        parts = await self._store.get("template", shape.name)
        fields = zip(("Subject", "Text", "Html"), parts, strict=True)
        return {"TemplateName": shape.name, "TemplateContent": {name: text for name, text in fields if text}}

    async def _delete_template(self, shape: shapes.Named) -> None:
        if not await self._store.delete("template", shape.name):
            raise not_found("template", shape.name)

    async def _list_templates(self, shape: shapes.List) -> dict[str, Any]:
        times_ms = await self._store.creation_times_ms("template")
        names, continuation = _page(times_ms, shape.next_token, shape.page_size)
        templates = [{"TemplateName": name, "CreatedTimestamp": times_ms[name] / 1000} for name in names]
        return {"TemplatesMetadata": templates, **continuation}

    # Identities

    async def _add_identity(self, name: str) -> None:
        await self._store.put("identity", name, [], "any")

    async def _verify_email(self, shape: shapes.VerifyEmail) -> None:
        await self._add_identity(shape.email_address)

    async def _verify_domain(self, shape: shapes.VerifyDomain) -> list[Any]:
        await self._add_identity(shape.domain)
        return _token(shape.domain)

    async def _list_identities_v1(self, shape: shapes.ListIdentities) -> list[Any]:
        names = [*await self._store.creation_times_ms("identity")]
        if shape.identity_type:
            wants_addresses = shape.identity_type == "EmailAddress"
            names = [name for name in names if ("@" in name) == wants_addresses]
        names, continuation = _page(names, shape.next_token, int(shape.max_items))
        return [("Identities", [("member", name) for name in names]), *continuation.items()]

    async def _list_addresses(self, _: shapes.Shape) -> list[Any]:
        names = sorted(await self._store.creation_times_ms("identity"))
        return [("VerifiedEmailAddresses", [("member", name) for name in names if "@" in name])]

    async def _delete_identity_v1(self, shape: shapes.Identity) -> None:
        await self._store.delete("identity", shape.identity)

    async def _delete_address(self, shape: shapes.VerifyEmail) -> None:
        await self._store.delete("identity", shape.email_address)

    async def _create_identity(self, shape: shapes.CreateIdentity) -> dict[str, Any]:
        await self._add_identity(shape.email_identity)
        return {"IdentityType": _identity_type(shape.email_identity), "VerifiedForSendingStatus": True}

    async def _get_identity(self, shape: shapes.Named) -> dict[str, Any]:
        await self._store.get("identity", shape.name)
        kind = _identity_type(shape.name)
        return {"IdentityType": kind, "VerifiedForSendingStatus": True, "VerificationStatus": "SUCCESS"}

    async def _delete_identity(self, shape: shapes.Named) -> None:
        if not await self._store.delete("identity", shape.name):
            raise not_found("identity", shape.name)

    async def _list_identities(self, shape: shapes.List) -> dict[str, Any]:
        times_ms = await self._store.creation_times_ms("identity")
        names, continuation = _page(times_ms, shape.next_token, shape.page_size)
        status = {"SendingEnabled": True, "VerificationStatus": "SUCCESS"}
        identities = [{"IdentityName": name, "IdentityType": _identity_type(name), **status} for name in names]
        return {"EmailIdentities": identities, **continuation}

    # Statistics

    async def _count_recipients(self, days: int) -> Counter[int]:
        """Returns the recipients of the inbox's recent SES messages, by the Unix time at which an interval starts."""
        since_s = self._inbox.clock.wall_s() - days * _DAY_S
        counts = Counter[int]()
        async for _, summary in self._inbox.summaries([lambda candidate: is_from_ses(candidate.mail_id)]):
            time_s = summary.created_ms // 1000
            if time_s >= since_s:
                counts[time_s - time_s % _STATISTICS_INTERVAL_S] += len(summary.recipients)
        return counts

    async def _quota(self) -> dict[str, float]:
        counts = await self._count_recipients(days=1)
        return {**_QUOTA, "SentLast24Hours": float(counts.total())}

    async def _get_quota(self, _: shapes.Shape) -> list[Any]:
        quota = await self._quota()
        return [(name, str(value)) for name, value in quota.items()]

    async def _get_account(self, _: shapes.Shape) -> dict[str, Any]:
        return {**_ACCOUNT, "SendQuota": await self._quota()}

    async def _get_statistics(self, _: shapes.Shape) -> list[Any]:
        counts = await self._count_recipients(_STATISTICS_DAYS)
        failures = [(name, "0") for name in ("Bounces", "Complaints", "Rejects")]
        points = []
        for time_s, count in sorted(counts.items()):
            fields = [("Timestamp", _format_time(time_s)), ("DeliveryAttempts", str(count)), *failures]
            points.append(("member", fields))
        return [("SendDataPoints", points)]


async def _ignore(_: shapes.Shape) -> None:
    pass


async def _verification_attributes(shape: shapes.Identities) -> list[Any]:
    entries = []
    for name in shape.identities:
        attributes = [("VerificationStatus", "Success"), *_token(name)]
        entries.append(("entry", [("key", name), ("value", attributes)]))
    return [("VerificationAttributes", entries)]


def _token(identity: str) -> list[tuple[str, str]]:
    """Returns the field with a domain's verification token. An email address has none."""
    if "@" in identity:
        return []
    digest = sha256(identity.encode()).digest()
    return [("VerificationToken", b64encode(digest).decode())]


def _identity_type(name: str) -> str:
    return "EMAIL_ADDRESS" if "@" in name else "DOMAIN"


def _page(names: Iterable[str], token: str, size: int) -> tuple[list[str], dict[str, str]]:
    """Returns the sorted names that follow a token, and the output's `NextToken` field if more remain."""
    remaining = sorted(name for name in names if name > token)
    if not 0 < size <= PAGE_ITEMS_MAX:
        size = PAGE_ITEMS_MAX
    page = remaining[:size]
    if len(remaining) > size:
        return page, {"NextToken": page[-1]}
    return page, {}


def _format_time(time_s: int) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
