"""Schedules, whose runs go to the queue `events` when the clock advances."""

from tests.conformance.snapshots.calls import LIFETIME_S, queue_arn, send


def _url(apis, name):
    return f"{apis.env['ORRERY_SCHEDULER_ENDPOINTS']}/v1/scheduler/schedules/{name}"


def put(apis, name, number):
    schedule = {"expression": apis.at(LIFETIME_S), "body": str(number), "target": {"queue": {"name": "events"}}}
    send("PUT", _url(apis, name), schedule)


def create_through_aws(apis, name, number):
    apis.schedule(f"aws-{name}", apis.at(LIFETIME_S), queue_arn("events"))


def read_schedule(apis, name, number):
    return send("GET", _url(apis, name))["body"]


def read_names(apis, name, number):
    return [schedule["Name"] for schedule in apis.aws("scheduler").list_schedules()["Schedules"]]


def drop_schedule(apis, name, number):
    send("DELETE", _url(apis, name))
