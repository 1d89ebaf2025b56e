"""The permissions of the broker's gRPC port. Resources are queues, topics and groups."""

from cluster.pipeline.permissions import ADMIN, AUTHENTICATED, READ, WRITE, Permission

PERMISSIONS: dict[str, Permission] = {
    **{f"Queues/{name}": ADMIN.on_regional("queue", "queue") for name in ("Create", "Configure", "Delete")},
    **{f"Queues/{name}": ADMIN.on_regional("queue", "queue").deleting_selectively() for name in ("Purge", "Redrive")},
    **{f"Queues/{name}": READ.on_regional("queue", "queue") for name in ("Describe", "ListDead", "ListMessages")},
    "Queues/Receive": READ.as_write().on_regional("queue", "queue").long_polling(),
    **{
        f"Queues/{name}": READ.as_write().on_regional("queue", "queue")
        for name in ("Acknowledge", "Release", "Reject", "Renew")
    },
    **{f"Queues/{name}": ADMIN.on_regional("queue", "queue") for name in ("Tag", "StartMove", "CancelMove")},
    "Queues/Send": WRITE.on_regional("queue", "queue"),
    "Queues/List": READ,
    "Topics/Create": ADMIN.on("topic", "topic"),
    "Topics/Delete": ADMIN.on("topic", "topic"),
    "Topics/Describe": READ.on("topic", "topic"),
    "Topics/Consume": READ.on("topic", "topic"),
    "Topics/Search": READ.on("topic", "topic"),
    "Topics/List": READ,
    # The servicer checks `write` on the topic of each record.
    "Topics/Produce": AUTHENTICATED.as_write().on("topic", "topic"),
    "Groups/List": READ,
    "Groups/Describe": READ.on("group", "group"),
}
