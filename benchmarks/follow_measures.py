"""How `backup --follow` and `copy --follow` keep up with one process that writes as fast as it can.

Each follower is the command in its own process, and the figures are its metrics. First it runs beside the writer, which
gives its lag. Then it is killed, the writer leaves a backlog, and a new follower catches up. The source and the
target of the copy are two clusters of one store.

    python benchmarks/follow_measures.py [--binaries DIR] [--seconds N] [--keys N]...
    python benchmarks/follow_measures.py [--binaries DIR] --large-mb N
"""

import argparse
import asyncio
import contextlib
import itertools
import os
import re
import socket
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
import report
from report import Line

import pytikv
from pytikv.cluster import LocalCluster

_VALUE_BYTES = 100
_GOAL_MB = 200
_POLL_S = 0.25
_PATIENCE_S = 300


class Follower:
    """A running command, and its metrics."""

    def __init__(self, process: subprocess.Popen[bytes], port: int) -> None:
        self._process = process
        self._url = f"http://127.0.0.1:{port}/metrics"
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def metric(self, name: str) -> float:
        """Return a metric after a short pause. Wait until it exists."""
        for _ in range(int(_PATIENCE_S / _POLL_S)):
            time.sleep(_POLL_S)
            if self._process.poll() is not None:
                break
            with contextlib.suppress(OSError), self._opener.open(self._url, timeout=60) as response:
                if found := re.search(rf"^tikv_follower_{name}\{{.*\}} (\S+)$", response.read().decode(), re.MULTILINE):
                    return float(found[1])
        raise harness.Unavailable("the follower does not follow")

    def wait_for(self, changes: int) -> None:
        limit = time.monotonic() + _PATIENCE_S
        while self.metric("changes_total") < changes:
            if time.monotonic() > limit:
                raise harness.Unavailable("the follower does not catch up")

    def peak_mb(self) -> float:
        return int(Path(f"/proc/{self._process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


@contextlib.contextmanager
def _following(words: list[str]) -> Iterator[Follower]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [sys.executable, "-m", "pytikv", *words, "--follow", "--metrics", str(port)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            follower = Follower(process, port)
            follower.metric("lag_seconds")
            yield follower
        finally:
            process.kill()


async def _write(url: str, prefix: bytes, keys: int, seconds: float) -> int:
    """Commit transactions of so many new keys from several tasks. Return the number of changes."""
    numbers, end = itertools.count(), time.monotonic() + seconds

    async def work() -> None:
        while time.monotonic() < end:
            async with db.begin() as txn:
                await txn.batch_put(
                    {b"%s%09d" % (prefix, next(numbers)): os.urandom(_VALUE_BYTES) for _ in range(keys)}
                )

    async with pytikv.AsyncTransactionClient.connect(url, timeout=_PATIENCE_S) as db:
        await asyncio.gather(*(work() for _ in range(32 if keys < 100 else 4)))
    return next(numbers)


def _keeping_up(name: str, words: list[str], source: str, prefix: bytes, keys: int, seconds: float) -> list[Line]:
    with _following(words) as follower, ThreadPoolExecutor(1) as pool:
        writing, lags = pool.submit(asyncio.run, _write(source, prefix + b"a", keys, seconds)), []
        while not writing.done():
            lags.append(follower.metric("lag_seconds"))
        follower.wait_for(writing.result())
        # A log stores what it has received within five seconds.
        since = time.monotonic()
        while follower.metric("lag_seconds") > time.monotonic() - since:
            pass
        peak = follower.peak_mb()
    backlog = asyncio.run(_write(source, prefix + b"b", keys, seconds))
    with _following(words) as follower:
        began = time.monotonic()
        follower.wait_for(backlog)
        rate, peak = backlog / (time.monotonic() - began), max(peak, follower.peak_mb())
    name, last = f"{name}, {keys:,} keys per transaction", statistics.median(lags[-len(lags) // 4 :])
    detail = (
        f"at most {max(lags):.1f} s, last quarter {last:.1f} s; {writing.result() / seconds:,.0f} changes/s written"
    )
    alone = f"{backlog:,} changes; the writer alone made {backlog / seconds:,.0f}/s"
    return [
        Line(f"{name}, lag", "s", statistics.median(lags), detail=detail, load=harness.load()),
        Line(f"{name}, catching up", "changes/s", rate, lower_is_better=False, detail=alone),
        Line(f"{name}, peak memory", "MB", peak, _GOAL_MB),
    ]


def _large(name: str, words: list[str], source: str, prefix: bytes, megabytes: int) -> list[Line]:
    with _following(words) as follower, pytikv.TransactionClient.connect(source, timeout=_PATIENCE_S) as db:
        with db.begin(pipelined=True, flush_keys=1000) as txn:
            for number in range(megabytes * 100):
                txn.put(b"%s%09d" % (prefix, number), os.urandom(10_000))
        follower.wait_for(megabytes * 100)
        return [Line(f"{name}, one transaction of {megabytes} MB, peak memory", "MB", follower.peak_mb(), _GOAL_MB)]


def main(binaries: str | None, seconds: float, keys: list[int], large_mb: int) -> None:
    with (
        harness.scratch() as directory,
        LocalCluster(1, 2, binaries or False) as source,
        LocalCluster(1, 2, binaries or False) as target,
    ):
        for number, (size, name) in enumerate(itertools.product([0] if large_mb else keys, ("backup", "copy"))):
            prefix = f"case{number}/"
            places = [str(directory / prefix), "--url", source.url] if name == "backup" else [source.url, target.url]
            case = (f"{name} --follow", [name, *places, "--prefix", prefix], source.url, prefix.encode())
            report.show(_keeping_up(*case, size, seconds) if size else _large(*case, large_mb))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", help="folder with pd-server and tikv-server; default: pytikv's servers")
    parser.add_argument("--seconds", type=float, default=15)
    parser.add_argument("--keys", type=int, action="append", help="keys per transaction; default: 2 and 1000")
    parser.add_argument("--large-mb", type=int, default=0, help="follow one transaction of this size instead")
    given = parser.parse_args()
    main(given.binaries, given.seconds, given.keys or [2, 1000], given.large_mb)
