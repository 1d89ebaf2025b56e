"""A decoded SNS request, and the parts of responses that several actions share."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, NamedTuple, TypeAlias, TypeVar

from cluster.aws.protocols import AwsError
from cluster.aws.regions import arn_region, describe_other_regions, plain_name, qualify, signing_region
from cluster.aws.request import AwsRequest
from cluster.aws.short_pages import shortened_page_length
from net.s3.xml_documents import Content
from services.notifications.permissions import TOPIC
from services.notifications.sns.records import Topic
from services.notifications.sns.state import SnsState
from services.notifications.sns.store import TopicStore, invalid

T = TypeVar("T")
Result: TypeAlias = "list[tuple[str, Content]] | None"
Action: TypeAlias = Callable[["Call"], Awaitable[Result]]

PAGE_ITEMS_MAX = 100
_ARN_ELEMENTS_MIN = 6


class SnsRequest(AwsRequest):
    """A request to the SNS API."""

    is_link = False
    """Whether the request is unsigned, because it follows a link in a message. It has no principal, so the action
    must authorize it by the secret in the link.
    """


class Parameters(NamedTuple):
    """The nested parameters of a request or of a batch entry. Its methods raise ValueError for a wrong structure."""

    values: Mapping[str, Any]

    def get(self, name: str, kind: type[T]) -> T:
        """Returns a parameter, or an empty value if it is absent."""
        value = self.values.get(name) or kind()
        if not isinstance(value, kind):
            raise invalid(name)
        return value

    def text(self, name: str) -> str:
        return self.get(name, str)

    def texts(self, name: str) -> list[str]:
        return [_checked(name, item, str) for item in self.get(name, list)]

    def mapping(self, name: str) -> dict[str, str]:
        return {key: _checked(name, item, str) for key, item in self.get(name, dict).items()}

    def members(self, name: str) -> list["Parameters"]:
        return [Parameters(_checked(name, item, dict)) for item in self.get(name, list)]

    def arn(self, name: str) -> list[str]:
        """Returns the elements of an ARN that follow the account."""
        if name not in self.values:
            raise invalid(f"{name} Reason: no value for required parameter")
        elements = self.text(name).split(":")
        if len(elements) < _ARN_ELEMENTS_MIN:
            raise invalid(f"{name} Reason: An ARN must have at least {_ARN_ELEMENTS_MIN} elements, not {len(elements)}")
        _arn, _partition, service, _region, _account, *resource = elements
        if service != "sns":
            raise invalid(name)
        return resource


def _checked(name: str, item: object, kind: type[T]) -> T:
    """Returns an item of the list or map `name`, or an empty value. Raises ValueError if it has another type."""
    value = item or kind()
    if not isinstance(value, kind):
        raise invalid(name)
    return value


class Call(NamedTuple):
    """An admitted request, with the store on which it acts."""

    request: SnsRequest
    input: Parameters
    store: TopicStore

    @property
    def region(self) -> str:
        """The region of the signature, or an empty string."""
        return signing_region(self.request.http)

    def reference(self, parameter: str) -> str:
        """Returns the reference to the resource of an ARN."""
        name = ":".join(self.input.arn(parameter))
        return qualify(arn_region(self.input.text(parameter)), name)

    def topic_reference(self, action: str, parameter: str = "TopicArn") -> str:
        """Returns the reference to the topic of an ARN, if the caller may perform `action` on it."""
        reference = self.reference(parameter)
        self.request.require(action, plain_name(reference), TOPIC)
        return reference

    def listed_topics(self, state: SnsState, *actions: str) -> list[str]:
        """Returns the stored names of the region's topics on which the caller may perform one of `actions`."""
        region = self.region
        names = [name for name, topic in state.topics.items() if self.store.regions.lists(region, topic.region)]
        allows = self.request.allows
        return [name for name in names if any(allows(action, plain_name(name), TOPIC) for action in actions)]

    async def topic(self, action: str, parameter: str = "TopicArn") -> tuple[Topic, SnsState]:
        """Returns the requested topic and the current state, if the caller may perform `action` on it."""
        reference = self.topic_reference(action, parameter)
        state = await self.store.shard.read()
        if parameter == "ResourceArn" and self.store.locate(state, reference) not in state.topics:
            elsewhere = describe_other_regions(reference, state.region_of, state.topics)
            raise AwsError("ResourceNotFound", f"Resource does not exist{elsewhere}", 404)
        return self.store.require_topic(state, reference), state

    def page(self, name: str, keys: Iterable[str], render: Callable[[str], Content]) -> Result:
        """Returns one page of a listing in the order of its keys. A token is the first key of a page."""
        start = self.input.text("NextToken")
        remaining = sorted(key for key in keys if key >= start)
        size = min(PAGE_ITEMS_MAX, len(remaining))
        if (length := shortened_page_length(self.request, size, may_be_empty=not start)) is not None:
            size = length
        members: Content = [("member", render(key)) for key in remaining[:size]]
        result: list[tuple[str, Content]] = [(name, members)]
        if size < len(remaining):
            result.append(("NextToken", remaining[size]))
        return result


def attributes_result(attributes: Mapping[str, str | int], element: str = "Attributes") -> "list[tuple[str, Content]]":
    """Returns the result of an action that gets attributes."""
    return [(element, [("entry", [("key", name), ("value", value)]) for name, value in attributes.items()])]
