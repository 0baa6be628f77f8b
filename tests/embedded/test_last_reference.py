"""A client that is kept in no variable stays open while something that it made is in use."""

import asyncio
import gc
from pathlib import Path
from typing import Any

import pytest

import pytikv


def warned() -> Any:
    return pytest.warns(ResourceWarning, match="a pytikv client was not closed")


@pytest.fixture
def url(tmp_path: Path) -> str:
    with pytikv.TransactionClient.connect(f"embedded://{tmp_path}") as db:
        db.run(lambda txn: [txn.put(key, b"1") for key in (b"a", b"b")])
    return f"embedded://{tmp_path}"


def test_blocking(url: str) -> None:
    connect = pytikv.TransactionClient.connect
    with warned():
        assert connect(url).snapshot().get(b"a") == b"1"
    with warned():
        assert len(list(connect(url).snapshot().scan(batch_size=1))) == 2
    with warned(), connect(url).begin() as txn:
        txn.put(b"a", b"2")
        assert txn.get(b"b") == b"1"
        del txn
    with warned():
        assert connect(url).run(lambda txn: txn.get(b"a")) == b"2"


def test_raw_scan(tmp_path: Path) -> None:
    connect, url = pytikv.RawClient.connect, f"embedded://{tmp_path}"
    with connect(url) as kv, warned():
        kv.batch_put({b"a": b"1", b"b": b"2"})
        assert len(list(connect(url).scan(batch_size=1))) == 2


@pytest.mark.long
def test_asyncio(url: str) -> None:
    async def main() -> None:
        connect = pytikv.AsyncTransactionClient.connect
        with warned():
            assert await (await connect(url)).snapshot().get(b"a") == b"1"
        with warned():
            assert len([pair async for pair in (await connect(url)).snapshot().scan(batch_size=1)]) == 2
        with warned():
            await (await connect(url)).run(lambda txn: txn.put(b"b", b"2"))

    asyncio.run(main())
    # The collection ends the threads of the asyncio clients, which nobody closed.
    gc.collect()
