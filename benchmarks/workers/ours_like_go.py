"""Worker for pytikv with the cases of `client_go.go`: the same keys, calls and checks.

The arguments are the URL and an optional prefix of all keys. Calls that run one after the other use the blocking
clients, and calls in flight use asyncio. All options are those of the URL, except in 2PC.
"""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import loop

import pytikv

SCAN_PAIRS = 100_000
VALUE = b"v" * 100
PREFIX = "".join(sys.argv[2:]).encode() if __name__ == "__main__" else b""
KEYS, OTHER_KEYS = (
    [b"%s%s%08d" % (PREFIX, name, i * 7919 % loop.KEY_COUNT) for i in range(loop.KEY_COUNT)]
    for name in (b"point_", b"apart_")
)
"""Keys in a scattered order. The two lists are in different regions."""


def cases(url: str) -> dict[str, loop.Case]:
    """Connect, and return the cases. `load` writes the keys that both workers read, `load_txn` in transactions."""
    raw, db = pytikv.RawClient.connect(url), pytikv.TransactionClient.connect(url)

    def load_txn(_: int) -> None:
        keys = sorted(_keys_to_read())
        for start in range(0, len(keys), loop.TXN_KEYS):
            write(keys[start : start + loop.TXN_KEYS])

    def raw_get(i: int) -> None:
        assert raw.get(KEYS[i % loop.KEY_COUNT]) == VALUE

    def get(i: int) -> None:
        with db.begin() as txn:
            assert txn.get(KEYS[i % loop.KEY_COUNT]) == VALUE

    def write(keys: Iterable[bytes], **options: Any) -> None:
        with db.begin(**options) as txn:
            for key in keys:
                txn.put(key, VALUE)

    def two_phases(i: int) -> None:
        write((KEYS[i % loop.KEY_COUNT], OTHER_KEYS[i % loop.KEY_COUNT]), async_commit=False, one_pc=False)

    operations: dict[str, Callable[[int], None]] = {
        "load": lambda _: raw.batch_put(dict.fromkeys(_keys_to_read(), VALUE)),
        "load_txn": load_txn,
        "raw_get": raw_get,
        "raw_put": lambda i: raw.put(KEYS[i % loop.KEY_COUNT], VALUE),
        "raw_batch_get": lambda i: _batch_get(raw, _part(i, loop.BATCH)),
        "raw_batch_put": lambda i: raw.batch_put(dict.fromkeys(_part(i, loop.BATCH), VALUE)),
        "raw_scan": lambda _: _scan(raw),
        "get": get,
        "1pc": lambda i: write(_part(i, 1)),
        "2pc": two_phases,
        "large": lambda i: write(_part(i, loop.TXN_KEYS)),
        "batch_get": lambda i: _batch_get(db.snapshot(), _part(i, loop.BATCH)),
        "scan": lambda _: _scan(db.snapshot()),
    }
    return {name: _one_by_one(operation) for name, operation in operations.items()} | _asyncio_cases(url)


def _asyncio_cases(url: str) -> dict[str, loop.Case]:
    run = asyncio.new_event_loop().run_until_complete
    raw, db = run(pytikv.AsyncRawClient.connect(url)), run(pytikv.AsyncTransactionClient.connect(url))

    async def raw_get(i: int) -> None:
        assert await raw.get(KEYS[i % loop.KEY_COUNT]) == VALUE

    async def one_phase(i: int) -> None:
        async with db.begin() as txn:
            await txn.put(KEYS[i % loop.KEY_COUNT], VALUE)

    return {
        "raw_in_flight": lambda n: run(_many_in_flight(raw_get, n)),
        "txns_in_flight": lambda n: run(_many_in_flight(one_phase, n)),
    }


def _keys_to_read() -> list[bytes]:
    return [*KEYS, *(b"%sscan_%08d" % (PREFIX, i) for i in range(SCAN_PAIRS))]


def _part(i: int, size: int) -> list[bytes]:
    start = i * size % loop.KEY_COUNT
    return KEYS[start : start + size]


def _batch_get(reader: pytikv.RawClient | pytikv.Snapshot, keys: list[bytes]) -> None:
    found = reader.batch_get(keys)
    assert len(found) == len(keys)
    assert found[keys[-1]] == VALUE


def _scan(reader: pytikv.RawClient | pytikv.Snapshot) -> None:
    size = 0
    for _, value in reader.scan(PREFIX + b"scan_", PREFIX + b"scan`"):
        size += len(value)
    assert size == SCAN_PAIRS * len(VALUE)


def _one_by_one(operation: Callable[[int], None]) -> loop.Case:
    def run(n: int) -> loop.More:
        latencies = []
        for i in range(n):
            began = time.perf_counter()
            operation(i)
            latencies.append(time.perf_counter() - began)
        return loop.More(latencies=latencies)

    return run


async def _many_in_flight(operation: Callable[[int], Awaitable[None]], n: int) -> None:
    numbers = iter(range(n))

    async def body() -> None:
        for i in numbers:
            await operation(i)

    await asyncio.gather(*(body() for _ in range(loop.IN_FLIGHT)))


if __name__ == "__main__":
    loop.serve(cases(sys.argv[1]), version=pytikv.__version__)
