"""Chat rooms stored in the cache: a message stream, presence and read positions."""

import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from examples.cache import Cache

PRESENT_S = 15
HISTORY_MAX = 10_000
DEDUP_TTL_S = 86_400
POST = Path(__file__).with_name("post.lua").read_text()


class Rooms:
    """Room state shared by all workers."""

    def __init__(self, cache: Cache) -> None:
        self._cache = cache

    def post(self, room: str, name: str, number: str, content: Mapping[str, str]) -> str:
        """Appends a message and returns its id. Retries with the same `number` are deduplicated. Ids increase."""
        fields = [word for pair in {"from": name, **content}.items() for word in pair]
        keys = [f"chat:messages:{room}", f"chat:sent:{room}:{name}:{number}"]
        return str(self._cache.run(lambda redis: redis.eval(POST, 2, *keys, DEDUP_TTL_S, HISTORY_MAX, *fields)))

    def read(self, room: str, after: str, wait_s: float) -> list[dict[str, str]]:
        """Returns the messages after an id, in stream order. Waits up to `wait_s` if there are none."""
        streams = {f"chat:messages:{room}": after}
        found = self._cache.run(lambda redis: redis.xread(streams, count=500, block=int(wait_s * 1000)))
        return [{"id": id_, **fields} for _, entries in found for id_, fields in entries]

    def refresh_presence(self, room: str, name: str) -> dict[str, Any]:
        """Marks `name` as present, and returns the present users and the read positions."""

        def update_and_read(redis: Any) -> dict[str, Any]:
            now_s = time.time()
            key = f"chat:present:{room}"
            with redis.pipeline() as pipeline:
                pipeline.zadd(key, {name: now_s}).zremrangebyscore(key, 0, now_s - PRESENT_S)
                _, _, present, seen = pipeline.zrange(key, 0, -1).hgetall(f"chat:seen:{room}").execute()
            return {"present": sorted(present), "seen": seen}

        return self._cache.run(update_and_read)

    def mark_read(self, room: str, name: str, id_: str) -> None:
        """Records a user's read position."""
        self._cache.run(lambda redis: redis.hset(f"chat:seen:{room}", name, id_))

    def leave(self, room: str, name: str) -> None:
        """Removes a user from the room's presence set."""
        self._cache.run(lambda redis: redis.zrem(f"chat:present:{room}", name))
