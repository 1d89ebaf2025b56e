"""The delivery policies of topics and subscriptions."""

import json
from random import Random

import pytest

from services.notifications.sns.delivery_policy import check_subscription_policy, check_topic_policy, effective_policy


def delays(**retries):
    policy = effective_policy("", json.dumps({"healthyRetryPolicy": retries}))
    return [policy.delay_s(retry) for retry in range(1, retries.get("numRetries", 3) + 2)]


def test_the_default_is_three_retries_after_20_seconds():
    assert delays() == [20, 20, 20, None]


@pytest.mark.parametrize(
    ("function", "middle"), [("linear", 8.5), ("arithmetic", 6), ("geometric", 4), ("exponential", 6)]
)
def test_retries_have_four_phases(function, middle):
    phases = {"numNoDelayRetries": 2, "numMinDelayRetries": 1, "numMaxDelayRetries": 1, "numRetries": 7}
    expected = [0, 0, 1, 1, middle, 16, 16, None]
    assert delays(minDelayTarget=1, maxDelayTarget=16, backoffFunction=function, **phases) == expected


@pytest.mark.parametrize(("is_disabled", "rate"), [(False, 9), (True, 5)])
def test_a_subscription_overrides_sections_unless_the_topic_disables_that(is_disabled, rate):
    topic = {
        "defaultThrottlePolicy": {"maxReceivesPerSecond": 5},
        "defaultRequestPolicy": {"headerContentType": "text/csv"},
        "disableSubscriptionOverrides": is_disabled,
    }
    policy = effective_policy(json.dumps({"http": topic}), '{"throttlePolicy": {"maxReceivesPerSecond": 9}}')
    assert (policy.receives_per_s_max, policy.content_type) == (rate, "text/csv")


@pytest.mark.parametrize(
    "text",
    [
        "{",
        "[" * 4000,
        '{"unknown": 1}',
        '{"healthyRetryPolicy": {"minDelayTarget": 21}}',
        '{"healthyRetryPolicy": {"numNoDelayRetries": 4}}',
        '{"healthyRetryPolicy": {"minDelayTarget": 2000, "maxDelayTarget": 2000}}',
        '{"requestPolicy": {"headerContentType": "text/plain\\n"}}',
    ],
    ids=range(7),
)
def test_invalid_policies_are_rejected(text):
    with pytest.raises(ValueError, match=r"^Invalid parameter: DeliveryPolicy: "):
        check_subscription_policy(text)


def test_mutated_policies_are_rejected_or_usable():
    random = Random(1)
    valid = '{"http":{"defaultHealthyRetryPolicy":{"minDelayTarget":10,"numRetries":10,"numMaxDelayRetries":1}}}'
    outcomes = set()
    for _ in range(3000):
        position = random.randrange(len(valid))
        text = valid[:position] + random.choice('019-."{}[,é') + valid[position + 1 :]
        try:
            check_topic_policy(text)
        except ValueError as error:
            outcomes.add(str(error)[:17])
        else:
            outcomes.add(0 <= (effective_policy(text, "").delay_s(1) or 0) <= 20)
    assert outcomes == {True, "Invalid parameter"}


def test_unset_fields_stay_null_and_a_function_can_be_in_upper_case():
    stored = check_subscription_policy('{"healthyRetryPolicy": {"minDelayTarget": 5}}')
    retries = json.loads(stored)["healthyRetryPolicy"]
    assert (retries["backoffFunction"], retries["numNoDelayRetries"]) == (None, None)
    assert check_subscription_policy(stored) == stored
    assert '"numMinDelayRetries":0,"backoffFunction":"linear"' in effective_policy("", stored).to_json()
    assert delays(**retries | {"backoffFunction": "GEOMETRIC"}) == [5, 10, 20, None]
    with pytest.raises(ValueError, match="backoffFunction"):
        delays(backoffFunction="other")
