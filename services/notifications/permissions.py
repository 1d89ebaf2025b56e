"""The kinds of grant, and the permissions of the gRPC API."""

from cluster.pipeline.permissions import READ, WRITE, Permission

TOPIC = "sns"
INBOX = "inbox"
PERMISSIONS: dict[str, Permission] = {
    "Notifications/ListTopics": READ.on(lambda _: None, TOPIC),
    "Notifications/GetTopic": READ.on_regional("name", TOPIC),
    "Notifications/Publish": WRITE.on_regional("topic", TOPIC),
}
