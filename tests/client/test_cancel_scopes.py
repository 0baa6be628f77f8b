"""A call does not hang when anyio cancels it. Unlike asyncio, anyio cancels the task again at every `await`."""

import asyncio
import dataclasses
import itertools

import anyio
import pytest

import pytikv
from pytikv.model import Table
from tests.support.serving import Serving

KEYS = [b"a", b"m", b"z"]
NUMBERS = itertools.count()


@dataclasses.dataclass
class Note:
    id: int
    text: str


NOTES = Table("note", Note, key="id", index=["text"])


async def write_all(txn):
    await txn.batch_get(KEYS)
    await txn.batch_put(dict.fromkeys(KEYS, b"%d" % next(NUMBERS)))


async def scan(source):
    return [pair async for pair in source.scan(b"a", b"{")]


async def scan_snapshot(db):
    await scan(await db.snapshot())


CALLS = {
    "raw batch_get": lambda kv, db: kv.batch_get(KEYS),
    "raw batch_put": lambda kv, db: kv.batch_put(dict.fromkeys(KEYS, b"v")),
    "raw scan": lambda kv, db: scan(kv),
    "raw delete_range": lambda kv, db: kv.delete_range(b"a", b"{"),
    "get": lambda kv, db: db.get(b"a"),
    "put": lambda kv, db: db.put(b"b", b"v"),
    "scan": lambda kv, db: scan_snapshot(db),
    "async commit": lambda kv, db: db.run(write_all),
    "2PC": lambda kv, db: db.run(write_all, async_commit=False),
    "pessimistic": lambda kv, db: db.run(write_all, pessimistic=True),
    "insert": lambda kv, db: NOTES.insert(db, Note(next(NUMBERS), "new")),
    "select": lambda kv, db: NOTES.select(text="old").all(db),
}


async def is_cancelled_after(turns, call):
    """Start `call`, and cancel it after `turns` iterations of the event loop. Return False if it finished first."""
    scope = anyio.CancelScope()

    async def in_scope():
        with scope:
            await call()

    task = asyncio.create_task(in_scope())
    for _ in range(turns):
        await asyncio.sleep(0)
    scope.cancel()
    await task
    return scope.cancelled_caught


@pytest.mark.parametrize("name", CALLS)
def test_a_cancelled_call_ends_and_leaves_the_client_usable(name):
    async def main(url):
        async with await pytikv.AsyncRawClient.connect(url) as kv, await pytikv.connect_async(url) as db:
            await kv.split([b"k"])
            await db.split([b"k"])
            await NOTES.insert(db, Note(next(NUMBERS), "old"))
            await db.run(write_all)

            def call():
                return CALLS[name](kv, db)

            await call()
            assert any([await is_cancelled_after(turns, call) for turns in (1, 2, 3, 5, 8, 13, 34, 89, 233)])
            await call()
            assert len(set((await db.run(lambda txn: txn.batch_get(KEYS))).values())) == 1

    with Serving("2") as server:
        asyncio.run(main(server.url))
