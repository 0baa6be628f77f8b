"""Responses that are not valid protobuf: every call raises a TikvError with the correct outcome.

An interceptor replaces the responses of a real server after the server has executed the request.
"""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

import pytikv
from pytikv.errors import CommitUndetermined, Outcome, ServerError

pytestmark = pytest.mark.protobuf_runtime

GARBAGE = [b"\xff\xff", b"\x0a\xff", b"\x0a\x05\x0a\x7f", b"\x12\xff\xff\x03x", b"\x1a"]
READ, WRITE = Outcome.NOT_APPLIED, Outcome.UNDETERMINED


class Spoiler:
    """An interceptor that replaces the responses of one RPC. With `loses_requests`, the requests are not sent."""

    def __init__(self) -> None:
        self.name, self.answer, self.loses_requests = "", b"", False

    async def __call__(self, rpc: Any, proceed: Any) -> bytes:
        if rpc.name == self.name and self.loses_requests:
            return self.answer
        answer: bytes = await proceed(rpc)
        return self.answer if rpc.name == self.name else answer


@pytest.fixture
def url(serving: Any) -> Iterator[str]:
    with serving("2") as server:
        yield server.url + "?api_version=2"


def test_both_clients(url: str) -> None:
    spoiler = Spoiler()
    spoiler.name, spoiler.answer = "RawPut", GARBAGE[0]
    with pytikv.RawClient.connect(url, interceptors=spoiler) as kv:
        with pytest.raises(ServerError, match="RawPut") as caught:
            kv.put(b"k", b"v")
        assert caught.value.outcome is WRITE

    async def main() -> None:
        async with await pytikv.AsyncRawClient.connect(url, interceptors=spoiler) as kv:
            with pytest.raises(ServerError, match="RawPut") as caught:
                await kv.put(b"k", b"v")
            assert caught.value.outcome is WRITE

    asyncio.run(main())


def test_reads_of_transactions(url: str) -> None:
    spoiler = Spoiler()
    with pytikv.TransactionClient.connect(url, interceptors=spoiler) as db:
        for spoiler.name, operation in [
            ("KvGet", lambda: db.snapshot().get(b"k")),
            ("KvGet", lambda: db.snapshot().get_with_commit_ts(b"k")),
            ("KvBatchGet", lambda: db.snapshot().batch_get([b"k", b"l"])),
            ("KvScan", lambda: list(db.snapshot().scan())),
        ]:
            for spoiler.answer in GARBAGE:
                with pytest.raises(ServerError, match=spoiler.name) as caught:
                    operation()
                assert caught.value.outcome is READ


@pytest.mark.parametrize(
    ("options", "name", "is_in_doubt"),
    [
        ({"async_commit": False, "one_pc": False}, "KvPrewrite", False),
        ({"async_commit": False, "one_pc": False}, "KvCommit", True),
        ({"one_pc": False}, "KvPrewrite", True),
        ({}, "KvPrewrite", True),
        ({"pessimistic": True}, "KvPrewrite", True),
        ({"pessimistic": True, "async_commit": False, "one_pc": False}, "KvCommit", True),
    ],
)
def test_commits(url: str, options: dict[str, Any], name: str, is_in_doubt: bool) -> None:
    """All transactions write the same key. None has to wait until the locks of the previous one expire."""
    spoiler = Spoiler()
    with pytikv.TransactionClient.connect(url, interceptors=spoiler) as db:
        for spoiler.answer in GARBAGE[:3]:
            spoiler.loses_requests = spoiler.answer == GARBAGE[0]
            spoiler.name = ""
            txn = db.begin(**options)
            txn.put(b"commits", b"v")
            spoiler.name = name
            with pytest.raises(CommitUndetermined if is_in_doubt else ServerError) as caught:
                txn.commit()
            assert caught.value.outcome is (WRITE if is_in_doubt else READ)
