"""The main loop of a worker, a child process that opens a client and runs rounds on request.

The first argument is the server's URL or a path. When the worker is ready, it prints a JSON line, `{"ready": ...,
"cases": [...]}`. It then answers each JSON line on standard input, such as `{"case": "get", "n": 1000}`, with `{"n":
..., "seconds": wall time, "cpu_seconds": CPU time of this process}` or `{"error": ...}`. At the end of the input it
ends with `os._exit`, because one of the peers crashes in the interpreter's shutdown.

This module uses only the standard library, because the peers run it in their own environment.
"""

from __future__ import annotations

import gc
import itertools
import json
import os
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

KEY_COUNT = 10_000
"""The number of keys for single reads. The measured client's worker writes them."""
KEY_STRIDE = 100_000_000 // KEY_COUNT
VALUE = bytes(random.Random(1).randbytes(100))
BATCH = 100
TXN_KEYS = 1_000
"""The number of keys in a large transaction, and in a batch over several regions."""
IN_FLIGHT = 64
WAKE_S = 0.01
"""How long the case `wake` runs an idle event loop, so that an older pytikv notices its closed connections."""
THREADS = 16
BEGIN_THREADS = 100

Case = Callable[[int], Any]


class More(dict[str, Any]):
    """Further results of a round, which become part of the answer."""


def key_of(i: int) -> bytes:
    """Return the i-th key. Keys are spread evenly over the regions of the neutral server."""
    return b"bench_%08d" % (i % KEY_COUNT * KEY_STRIDE)


def shuffled_keys() -> list[bytes]:
    """Return all keys in a random order, which is the same in every process."""
    keys = [key_of(i) for i in range(KEY_COUNT)]
    random.Random(7).shuffle(keys)
    return keys


KEYS = shuffled_keys()


def take(n: int) -> Iterator[bytes]:
    """Yield `n` keys, repeating them if necessary."""
    return itertools.islice(itertools.cycle(KEYS), n)


def passes(n: int) -> Iterator[int]:
    """Divide `n` reads among snapshots that read no key twice, so that none can answer from its cache."""
    for done in range(0, n, KEY_COUNT):
        yield min(KEY_COUNT, n - done)


def batches(n: int) -> Iterator[list[bytes]]:
    """Yield `n` batches of `BATCH` keys."""
    keys = itertools.cycle(KEYS)
    return (list(itertools.islice(keys, BATCH)) for _ in range(n))


def pairs_of_a_transaction(number: int) -> dict[bytes, bytes]:
    """Return the pairs of large transaction `number`: always the same keys, all in one region, with new values."""
    value = b"%010d" % number + VALUE[10:]
    return {key_of(i): value for i in range(TXN_KEYS)}


def in_threads(count: int, n: int, get: Callable[[bytes], Any]) -> float:
    """Call `get` n times from `count` threads. Return the seconds from the common start to the last end."""
    barrier = threading.Barrier(count + 1)
    failures: list[BaseException] = []

    def body() -> None:
        keys = list(take(n // count))
        random.shuffle(keys)
        barrier.wait()
        try:
            for key in keys:
                get(key)
        except BaseException as error:
            failures.append(error)

    threads = [threading.Thread(target=body) for _ in range(count)]
    for thread in threads:
        thread.start()
    barrier.wait()
    started = time.perf_counter()
    for thread in threads:
        thread.join()
    seconds = time.perf_counter() - started
    if failures:
        raise failures[0]
    return seconds


async def in_flight(count: int, n: int, get: Callable[[bytes], Any]) -> None:
    """Await `get` n times, with `count` calls at the same time."""
    import asyncio

    keys = take(n)

    async def body() -> None:
        for key in keys:
            await get(key)

    await asyncio.gather(*(body() for _ in range(count)))


async def numbered_in_flight(operation: Callable[[int], Awaitable[object]], n: int) -> None:
    """Await `operation` with each number below n, with `IN_FLIGHT` calls at the same time."""
    import asyncio

    numbers = iter(range(n))

    async def body() -> None:
        for i in numbers:
            await operation(i)

    await asyncio.gather(*(body() for _ in range(IN_FLIGHT)))


def idle(seconds: int) -> None:
    """Do nothing."""
    time.sleep(seconds)


def serve(cases: Mapping[str, Case], **about: Any) -> None:
    """Run rounds until standard input ends, then end the process.

    A case may return the seconds that count, or a `More`.
    """
    print(json.dumps({"ready": True, "cases": list(cases), **about}), flush=True)
    for line in sys.stdin:
        request = json.loads(line)
        gc.collect()
        cpu, started = time.process_time(), time.perf_counter()
        try:
            measured = cases[request["case"]](request["n"])
        except Exception as error:
            words = " ".join(str(error).split())
            answer: dict[str, Any] = {"error": f"{type(error).__name__}: {words}"[:500]}
        else:
            seconds = time.perf_counter() - started
            cpu = time.process_time() - cpu
            if isinstance(measured, float):
                seconds = measured
            answer = {"n": request["n"], "seconds": seconds, "cpu_seconds": cpu}
            if isinstance(measured, More):
                answer |= measured
        print(json.dumps(answer), flush=True)
    os._exit(0)
