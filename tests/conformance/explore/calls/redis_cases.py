"""The tests of `redis_app`."""

import asyncio
import unittest

import redis_app as app


class Locks(unittest.TestCase):
    def test_lock(self):
        app.lock_in_two_steps("lock")
        self.assertGreater(app.store.ttl("lock"), 0)


def test_safe_order():
    app.register_in_safe_order("ann")
    assert app.store.sismember("names", "ann")


def test_pipeline():
    app.count_in_pipeline()
    assert app.store.get("total") == b"1"


def test_transfer():
    async def transfer():
        bank = app.Bank()
        await bank.store.set("alice", 100)
        await asyncio.wait_for(bank.transfer(10), 60)
        return await bank.store.get("bob")

    assert asyncio.run(transfer()) == b"10"


def test_thread():
    app.Worker().submit()
    assert app.store.exists("worker")


def test_acknowledgement():
    app.store.rpush("jobs", "mail")
    app.process_and_always_acknowledge()
    assert app.store.sismember("done", "mail")


def test_claim():
    assert app.claim_after_check()


def test_deposit():
    app.deposit_under_lock()
    assert app.store.get("balance") == b"10"
