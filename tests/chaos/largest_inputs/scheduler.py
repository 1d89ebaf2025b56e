"""The scheduler's gRPC and EventBridge APIs: simultaneous runs, dead letters, groups and HTTP targets."""

import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

from cluster.pb.orrery.scheduler.v1 import scheduler_pb2 as pb
from cluster.pb.orrery.scheduler.v1.scheduler_pb2_grpc import SchedulerStub
from tests.chaos.largest_inputs.clients import Clients, Verify, eventually
from tests.chaos.largest_inputs.content import KIB, Content, assert_same
from tests.chaos.largest_inputs.kafka import create_topic, read_topic
from tests.chaos.largest_inputs.queues import create_queue, drain
from tests.chaos.largest_inputs.sqs import ARN


def write(clients: Clients, content: Content) -> Verify:
    scheduler = clients.grpc("ORRERY_SCHEDULER_ENDPOINTS", SchedulerStub)
    eventbridge = clients.aws("scheduler", "AWS_ENDPOINT_URL_SCHEDULER")
    queue, dead = (create_queue(clients, content.name(80)) for _ in range(2))
    topic = create_topic(clients, content.name(249))
    group = content.name(64)
    due = f"{datetime.now(UTC) + timedelta(seconds=5):%Y-%m-%dT%H:%M:%S}"
    bodies = {queue: set(), dead: set(), topic: set()}
    states = {}

    def new_body(name: str, destination: str) -> str:
        body = content.text(256 * KIB)
        bodies[destination].add(body.encode())
        states[name] = body, "dead-lettered" if destination == dead else "succeeded"
        return body

    targets = {
        queue: {"queue": {"name": queue, "message_group": content.wide(128)}},
        topic: {"topic": {"name": topic, "key": content.wide(128)}},
        dead: {"queue": {"name": content.name(249)}},  # This queue does not exist.
    }
    for destination in [queue, topic] * 2 + [dead] * 66:
        name = content.name(64)
        fields = {"body": new_body(name, destination), "description": content.wide(512), "attempts_max": 1000}
        fields |= {"target": targets[destination], "dead_letter": {"queue": {"name": dead}}}
        scheduler.Put(pb.Schedule(name=name, expression=f"at {due}", **fields))

    tags = {content.text(128): content.text(256) for _ in range(50)}
    tag_list = [{"Key": key, "Value": value} for key, value in tags.items()]
    eventbridge.create_schedule_group(Name=group, Tags=tag_list, ignore=["ConflictException"])
    for destination in (queue, dead):
        name = content.name(64)
        eventbridge.create_schedule(
            Name=name,
            GroupName=group,
            Description=content.wide(512),
            ScheduleExpression=f"at({due})",
            FlexibleTimeWindow={"Mode": "OFF"},
            Target={
                "Arn": ARN + (queue if destination == queue else content.name(80)),
                "RoleArn": content.name(1600, "arn:aws:iam::000000000000:role/"),
                "Input": new_body(f"{group}/{name}", destination),
                "DeadLetterConfig": {"Arn": ARN + dead},
            },
            ignore=["ConflictException"],
        )

    def state(name: str) -> str:
        return "".join(run.state for run in scheduler.ListRuns(pb.ScheduleRequest(name=name)).runs)

    for name in states:
        eventually("the run finishes", lambda name=name: state(name) not in ("upcoming", "pending"))

    def verify() -> None:
        found = {name: (scheduler.Get(pb.ScheduleRequest(name=name)).body, state(name)) for name in states}
        assert_same("schedules", found, states)
        assert_same("records", {each.value for each in read_topic(clients, topic)}, bodies[topic])
        assert_same("messages", {each.body for each in drain(clients, queue)}, bodies[queue])
        assert_same("dead letters", {each.body for each in drain(clients, dead)}, bodies[dead])
        listed = eventbridge.list_tags_for_resource(ResourceArn=eventbridge.get_schedule_group(Name=group)["Arn"])
        assert_same("tags", {each["Key"]: each["Value"] for each in listed["Tags"]}, tags)

    return verify


def write_http_target(clients: Clients, content: Content) -> Verify:
    scheduler = clients.grpc("ORRERY_SCHEDULER_ENDPOINTS", SchedulerStub)
    received = set()
    name = content.name(64)
    body = content.text(256 * KIB)
    headers = {content.name(8): content.text(115) for _ in range(64)}

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            data = self.rfile.read(int(self.headers["content-length"]))
            received.add((self.path, data.decode(), *(self.headers[each] for each in headers)))
            self.send_response_only(204)
            self.end_headers()

    def runs() -> list[pb.Run]:
        return scheduler.ListRuns(pb.ScheduleRequest(name=name)).runs

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            origin = f"http://127.0.0.1:{server.server_port}"
            path = content.name(8 * KIB - len(origin) - 64, "/")
            target = {"http": {"url": origin + path, "headers": headers, "secret": content.wide(128)}}
            scheduler.Put(pb.Schedule(name=name, expression="at 2020-01-01T00:00", target=target, body=body))
            eventually("the run finishes", lambda: runs()[0].state not in ("upcoming", "pending"))
        finally:
            server.shutdown()

    def verify() -> None:
        assert [run.state for run in runs()] == ["succeeded"], runs()
        assert_same("requests", received, {(path, body, *headers.values())})

    return verify
