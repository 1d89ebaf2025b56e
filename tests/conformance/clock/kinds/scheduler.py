"""The kinds of expiry in the scheduler."""

from tests.conformance.clock.apis import Apis, Queue, call
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, DAY, HOUR, MARGIN, MINUTE, Ages


def single_run(apis: Apis, name: str) -> Ages:
    """The run reaches a queue through a topic, so the advance must wait for two deliveries."""
    queue = Queue(apis, name)
    sns = apis.aws("sns")
    topic = sns.create_topic(Name=name)["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn, Attributes={"RawMessageDelivery": "true"})
    apis.schedule(name, apis.at(HOUR), topic)
    yield BEFORE_AN_HOUR
    assert queue.receive() == []
    yield AFTER_AN_HOUR
    assert queue.receive() == [name]


def recurring_runs(apis: Apis, name: str) -> Ages:
    queue = Queue(apis, name)
    apis.schedule(name, "rate(4 hours)", queue.arn)
    yield BEFORE_AN_HOUR
    initial_count = queue.count()
    yield 4 * HOUR - 20 * MINUTE
    assert queue.count() == initial_count
    yield DAY + MARGIN
    assert queue.count() == initial_count + 6
    apis.aws("scheduler").delete_schedule(Name=name)


def retry(apis: Apis, name: str) -> Ages:
    """The backoff is random and grows to five minutes, so only its upper limit can be checked."""
    url = f"{apis.env['ORRERY_SCHEDULER_ENDPOINTS']}/v1/scheduler/schedules/{name}"
    target = {"http": {"url": f"http://{apis.application.address}/{name}"}}
    call("PUT", url, {"expression": apis.at(0), "target": target, "body": "a", "attempts_max": 100})
    failure_count = 0
    for age in range(10 * MINUTE, 101 * MINUTE, 10 * MINUTE):
        yield age
        assert failure_count < apis.application.failures[f"/{name}"] < 100
        failure_count = apis.application.failures[f"/{name}"]
    call("DELETE", url)
