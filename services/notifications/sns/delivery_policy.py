"""The delivery policies of topics and HTTP subscriptions: retries, rate limit and content type."""

from collections.abc import Callable
from typing import Annotated, TypeVar

import msgspec
from msgspec import Meta, Struct

from services.notifications.sns.filter_policy import JSON_DEPTH_MAX
from structures.json_depth import exceeds_depth
from structures.memoize import memoize

POLICY_CHARACTERS_MAX = 4096
EFFECTIVE_POLICY_BYTES_MAX = 768
RETRY_DURATION_S_MAX = 3600
_CONTENT_TYPE = (
    r"\A(text/(css|csv|html|javascript|plain|xml)"
    r"|application/(json|octet-stream|x-www-form-urlencoded|(atom\+|soap\+|xhtml\+)?xml))"
    r"(; ?charset=[A-Za-z0-9-]{1,40})?\Z"
)
_BACKOFF: dict[str, Callable[[int, int, int, int], float]] = {
    "linear": lambda low, high, step, last: low + (high - low) * step / last,
    "arithmetic": lambda low, high, step, last: low + (high - low) * step * (step + 1) / (last * (last + 1)),
    "geometric": lambda low, high, step, last: low * (high / low) ** (step / last),
    "exponential": lambda low, high, step, last: low + (high - low) * (2**step - 1) / (2**last - 1),
}
"""The delay in the backoff phase, from `low` at step 0 to `high` at step `last`. The formulas are ours."""
_Delay = Annotated[int, Meta(ge=1, le=RETRY_DURATION_S_MAX)]
_Count = Annotated[int, Meta(ge=0, le=100)]
_T = TypeVar("_T")


class _Section(Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A JSON object of a policy."""


class _Retries(_Section, frozen=True):
    min_delay_target: _Delay = 20
    max_delay_target: _Delay = 20
    num_retries: _Count = 3
    num_max_delay_retries: _Count | None = None
    num_no_delay_retries: _Count | None = None
    num_min_delay_retries: _Count | None = None
    backoff_function: str | None = None
    """AWS reports the last four fields as null if they are not set, and Terraform compares them."""

    def __post_init__(self) -> None:
        if (self.backoff_function or "linear").lower() not in _BACKOFF:
            raise ValueError(f"backoffFunction must be one of {', '.join(_BACKOFF)}")
        if self.min_delay_target > self.max_delay_target:
            raise ValueError("minDelayTarget must not be greater than maxDelayTarget")
        delays = self.delays_s()
        if len(delays) > self.num_retries:
            raise ValueError("numRetries must not be less than the sum of the retries of all phases")
        if sum(delays) > RETRY_DURATION_S_MAX:
            raise ValueError(f"The total retry time must not exceed {RETRY_DURATION_S_MAX} seconds")

    def delays_s(self) -> list[float]:
        """Returns the delay before each retry: none, then the minimum, the backoff phase and the maximum."""
        low = self.min_delay_target
        high = self.max_delay_target
        function = _BACKOFF[(self.backoff_function or "linear").lower()]
        immediate = [0.0] * (self.num_no_delay_retries or 0)
        pre_backoff = [low] * (self.num_min_delay_retries or 0)
        post_backoff = [float(high)] * (self.num_max_delay_retries or 0)
        steps = self.num_retries - len(immediate) - len(pre_backoff) - len(post_backoff)
        last_step = max(steps - 1, 1)
        backoff = [function(low, high, step, last_step) for step in range(steps)]
        return [*immediate, *pre_backoff, *backoff, *post_backoff]


_DEFAULT_RETRIES = _Retries(
    num_max_delay_retries=0, num_no_delay_retries=0, num_min_delay_retries=0, backoff_function="linear"
)


def _with_defaults(retries: _Retries | None) -> _Retries:
    fields = msgspec.structs.asdict(retries or _DEFAULT_RETRIES)
    overrides = {name: value for name, value in fields.items() if value is not None}
    return msgspec.structs.replace(_DEFAULT_RETRIES, **overrides)


class _Throttle(_Section, frozen=True):
    max_receives_per_second: Annotated[int, Meta(ge=1, lt=2**31)] | None = None


class _Request(_Section, frozen=True):
    header_content_type: Annotated[str, Meta(pattern=_CONTENT_TYPE)] = "text/plain; charset=UTF-8"


class _TopicDefaults(_Section, frozen=True, omit_defaults=True):
    default_healthy_retry_policy: _Retries | None = None
    default_sickly_retry_policy: _Retries | None = None
    disable_subscription_overrides: bool | None = None
    default_throttle_policy: _Throttle | None = None
    default_request_policy: _Request | None = None


class _TopicPolicy(_Section, frozen=True):
    http: _TopicDefaults | None = None


class DeliveryPolicy(_Section, frozen=True):
    """The policy of a subscription. As in AWS, `sicklyRetryPolicy` and `guaranteed` have no effect."""

    healthy_retry_policy: _Retries | None = None
    sickly_retry_policy: _Retries | None = None
    throttle_policy: _Throttle | None = None
    request_policy: _Request | None = None
    guaranteed: bool = False

    @property
    def content_type(self) -> str:
        """The Content-Type header of notifications."""
        return (self.request_policy or _Request()).header_content_type

    @property
    def receives_per_s_max(self) -> int:
        """The maximum delivery rate, or 0 if it is unlimited."""
        return (self.throttle_policy or _Throttle()).max_receives_per_second or 0

    def delay_s(self, retry: int) -> float | None:
        """Returns the delay before a retry, counted from 1, or None if the retries are exhausted."""
        delays = (self.healthy_retry_policy or _DEFAULT_RETRIES).delays_s()
        return delays[retry - 1] if retry <= len(delays) else None

    def to_json(self) -> str:
        """Returns the policy as the value of a subscription attribute."""
        return msgspec.json.encode(self).decode()


def check_topic_policy(text: str) -> str:
    """Returns the DeliveryPolicy of a topic as AWS reports it, without empty sections. Raises ValueError."""
    if _decode_input(text, _TopicPolicy).http is None:
        return text
    sections = msgspec.json.decode(text)["http"]
    given = {name: value for name, value in sections.items() if value is not None}
    return msgspec.json.encode({"http": {"disableSubscriptionOverrides": False} | given}).decode()


def check_subscription_policy(text: str) -> str:
    """Returns the DeliveryPolicy of a subscription as AWS reports it, with every section. Raises ValueError."""
    if not text:
        return ""
    return _decode_input(text, DeliveryPolicy).to_json()


def effective_topic_policy(topic_text: str) -> str:
    """Returns a topic's attribute EffectiveDeliveryPolicy, which has at most EFFECTIVE_POLICY_BYTES_MAX bytes."""
    return msgspec.json.encode(_TopicPolicy(_topic_defaults(topic_text))).decode()


@memoize(1024, weigh=lambda *texts: 1024 + sum(map(len, texts)))
def effective_policy(topic_text: str, subscription_text: str) -> DeliveryPolicy:
    """Returns the policy that applies to a subscription. An empty text is a policy that is not set."""
    topic = _topic_defaults(topic_text)
    if topic.disable_subscription_overrides:
        subscription_text = ""
    subscription = _decode(subscription_text, DeliveryPolicy)
    return DeliveryPolicy(
        _with_defaults(subscription.healthy_retry_policy or topic.default_healthy_retry_policy),
        subscription.sickly_retry_policy or topic.default_sickly_retry_policy,
        subscription.throttle_policy or topic.default_throttle_policy,
        subscription.request_policy or topic.default_request_policy,
        subscription.guaranteed,
    )


def _topic_defaults(text: str) -> _TopicDefaults:
    given = _decode(text, _TopicPolicy).http or _TopicDefaults()
    return msgspec.structs.replace(
        given,
        default_healthy_retry_policy=_with_defaults(given.default_healthy_retry_policy),
        disable_subscription_overrides=bool(given.disable_subscription_overrides),
        default_request_policy=given.default_request_policy or _Request(),
    )


def _decode_input(text: str, kind: type[_T]) -> _T:
    """Decodes a policy of limited length."""
    if len(text) > POLICY_CHARACTERS_MAX:
        raise ValueError(f"Invalid parameter: DeliveryPolicy: longer than {POLICY_CHARACTERS_MAX} characters")
    if exceeds_depth(text.encode(), JSON_DEPTH_MAX):
        raise ValueError(f"Invalid parameter: DeliveryPolicy: nested more than {JSON_DEPTH_MAX} levels deep")
    return _decode(text, kind)


def _decode(text: str, kind: type[_T]) -> _T:
    try:
        return msgspec.json.decode(text or "{}", type=kind)
    except msgspec.DecodeError as error:
        raise ValueError(f"Invalid parameter: DeliveryPolicy: {error}") from None
