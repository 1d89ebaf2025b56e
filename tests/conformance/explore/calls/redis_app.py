"""An application on Redis, with correct and faulty ways to survive crashes, errors and races."""

import os
import threading
from queue import SimpleQueue

import redis
import redis.asyncio

URL = os.environ["REDIS_URL"] + "/3"
store = redis.Redis.from_url(URL)


def lock_in_two_steps(name):
    if store.setnx(name, "held"):
        store.expire(name, 60)


def register_in_safe_order(name):
    store.hset("users", name, "active")
    store.sadd("names", name)


def count_in_pipeline():
    store.pipeline(transaction=False).incr("visits").incr("total").execute()


def process_and_always_acknowledge():
    job = store.lindex("jobs", 0)
    if job is None:
        return
    try:
        store.sadd("done", job)
    finally:
        store.lrem("jobs", 1, job)


def claim_after_check():
    if store.exists("owner"):
        return False
    store.set("owner", "me")
    return True


def deposit_under_lock():
    with store.lock("account", timeout=60, sleep=0.01):
        store.set("balance", int(store.get("balance") or 0) + 10)


class Bank:
    def __init__(self):
        self.store = redis.asyncio.Redis.from_url(URL)

    async def transfer(self, amount):
        await self.store.decrby("alice", amount)
        await self.store.incrby("bob", amount)


class Worker:
    def __init__(self):
        self._jobs = SimpleQueue()
        self._results = SimpleQueue()
        threading.Thread(target=self._run, daemon=True).start()

    def submit(self):
        self._jobs.put(None)
        self._results.get()

    def _run(self):
        while True:
            self._jobs.get()
            self._results.put(lock_in_two_steps("worker"))
