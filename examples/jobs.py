"""A job queue on a Redis stream: workers claim the pending jobs of a failed worker. `pip install redis`"""

import os

import redis

STREAM = "jobs"
GROUP = "workers"
CLAIM_AFTER_MS = 500
"""A worker that has not finished a job after this long is considered failed."""


def process_jobs(cache: redis.Redis, worker: str) -> None:
    """Claims abandoned jobs, reads new ones, and processes both."""
    _, left, _ = cache.xautoclaim(STREAM, GROUP, worker, CLAIM_AFTER_MS)
    new = cache.xreadgroup(GROUP, worker, {STREAM: ">"}, count=10, block=CLAIM_AFTER_MS)
    for id_, job in [*left, *(entry for _, entries in new for entry in entries)]:
        print(f"{worker} does {job['do']}")
        cache.xack(STREAM, GROUP, id_)


with redis.from_url(os.environ["REDIS_URL"], decode_responses=True) as cache:
    cache.delete(STREAM)
    cache.xgroup_create(STREAM, GROUP, mkstream=True)
    for job in ("resize cat.png", "resize dog.png", "mail ann"):
        cache.xadd(STREAM, {"do": job})
    cache.xreadgroup(GROUP, "the first worker", {STREAM: ">"}, count=1)
    print("the first worker crashes while it holds a job")
    while cache.xpending(STREAM, GROUP)["pending"] or cache.xinfo_groups(STREAM)[0]["lag"]:
        process_jobs(cache, "the second worker")
    cache.delete(STREAM)
