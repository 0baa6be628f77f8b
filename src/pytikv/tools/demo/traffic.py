"""Generate traffic for some time, to have something to see in metrics, traces and logs.

Threads make random calls: raw reads, writes, batches and scans; and transfers between a few contended accounts, with
optimistic and pessimistic transactions. This causes conflicts, retries and waits for locks, as in a busy application.
Snapshots check the sum of the accounts, and read pages of the table of airports. In addition, 50 asyncio readers
regularly read at the same time.

Errors of the store are counted by code, and the traffic continues. It ends after `seconds` or when `stop` is called,
and waits for running calls. The keys that it writes stay under `pytikv-demo/traffic/`.
"""

import asyncio
import dataclasses
import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytikv
from pytikv import RawClient, Transaction, TransactionClient
from pytikv.errors import TikvError
from pytikv.rt import interruptible
from pytikv.tools.demo.tables import airports

PREFIX = b"pytikv-demo/traffic/"
_RAW = PREFIX + b"raw/"
_ACCOUNTS = [PREFIX + b"account/%d" % number for number in range(4)]
_PURSE = 1_000
_KEYS = 2_000
_BATCH = 20


@dataclasses.dataclass(slots=True)
class TrafficReport:
    """The result: calls by kind, errors by code, and audits with a wrong sum (there should be none)."""

    calls: Counter[str] = dataclasses.field(default_factory=Counter)
    errors: Counter[str] = dataclasses.field(default_factory=Counter)
    wrong_audits: int = 0
    seconds: float = 0.0

    def summary(self) -> dict[str, Any]:
        return {
            "calls": dict(self.calls.most_common()),
            "errors": dict(self.errors.most_common()),
            "wrong_audits": self.wrong_audits,
            "seconds": round(self.seconds, 3),
        }


class Traffic:
    """About `per_second` calls by `workers` threads. With `url`, asyncio readers use a client of their own.

    `run` blocks. `stop` can be called from any thread.
    """

    def __init__(
        self,
        client: RawClient,
        db: TransactionClient,
        *,
        url: str = "",
        workers: int = 8,
        per_second: float = 200.0,
        seed: int = 2013,
    ) -> None:
        self._db = db
        self._url = url
        self._workers = workers
        self._pause_s = workers / per_second
        self._seed = seed
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self._actions: list[tuple[str, Callable[[random.Random], object], int]] = [
            ("get", lambda rng: client.get(_key(rng)), 30),
            ("put", lambda rng: client.put(_key(rng), rng.randbytes(100)), 15),
            ("batch_get", lambda rng: client.batch_get([_key(rng) for _ in range(_BATCH)]), 8),
            ("batch_put", lambda rng: client.batch_put({_key(rng): rng.randbytes(100) for _ in range(_BATCH)}), 5),
            ("scan", lambda rng: list(client.scan(_key(rng), _RAW + b"\xff", limit=_BATCH)), 5),
            ("transfer, optimistic", self._transfer, 15),
            ("transfer, pessimistic", lambda rng: self._transfer(rng, pessimistic=True), 15),
            ("audit", self._audit, 10),
            ("transaction with retries", lambda rng: db.run(lambda txn: txn.get(rng.choice(_ACCOUNTS))), 5),
            ("page of a table", lambda _: airports.select().limit(_BATCH).page(db), 5),
        ]
        self.report = TrafficReport()

    def stop(self) -> None:
        self._stop.set()

    def run(self, seconds: float) -> TrafficReport:
        """Generate traffic for `seconds`. Raises TikvError if the accounts cannot be created."""
        started = time.perf_counter()
        self._db.run(self._open)
        threads = [
            threading.Thread(target=self._work, args=(number,), name=f"traffic-{number}")
            for number in range(self._workers)
        ]
        if self._url:
            threads.append(threading.Thread(target=asyncio.run, args=(self._crowd(),), name="traffic-crowd"))
        for thread in threads:
            thread.start()
        try:
            interruptible.wait(self._stop.wait, seconds)
        finally:
            self._stop.set()
            for thread in threads:
                thread.join()
            self.report.seconds = time.perf_counter() - started
        return self.report

    def _open(self, txn: Transaction) -> None:
        for key in _ACCOUNTS:
            txn.put(key, b"%d" % _PURSE)

    def _work(self, number: int) -> None:
        rng = random.Random(f"{self._seed} {number}")
        weights = [weight for _, _, weight in self._actions]
        while not self._stop.wait(rng.uniform(0, 2 * self._pause_s)):
            name, act, _ = rng.choices(self._actions, weights)[0]
            try:
                # The trace id makes the call look like a part of an incoming request.
                with pytikv.context(trace_id=rng.randbytes(16).hex()):
                    act(rng)
            except TikvError as error:
                self._count(name, error.code)
            else:
                self._count(name, "")

    def _count(self, name: str, error: str) -> None:
        with self._lock:
            self.report.calls[name] += 1
            if error:
                self.report.errors[error] += 1

    async def _crowd(self) -> None:
        """Let 50 readers read at the same time, four times a second."""
        rng = random.Random(self._seed)
        async with pytikv.AsyncRawClient.connect(self._url) as client:
            while not self._stop.is_set():
                answers = await asyncio.gather(*(client.get(_key(rng)) for _ in range(50)), return_exceptions=True)
                for answer in answers:
                    if isinstance(answer, BaseException) and not isinstance(answer, TikvError):
                        raise answer
                    self._count("get, of a crowd", answer.code if isinstance(answer, TikvError) else "")
                await asyncio.sleep(0.25)

    # --- calls --------------------------------------------------------------------------------------------------------

    def _transfer(self, rng: random.Random, *, pessimistic: bool = False) -> None:
        """Move one coin between two accounts, after a short pause in which others can interfere."""
        with self._db.begin(pessimistic=pessimistic) as txn:
            giver, taker = pair = rng.sample(_ACCOUNTS, 2)
            if pessimistic:
                # Lock in a fixed order to avoid deadlocks, and use the values read with the locks.
                purses = {key: txn.get_for_update(key) or b"" for key in sorted(pair)}
            else:
                purses = txn.batch_get(pair)
            self._stop.wait(rng.uniform(0, 0.005))
            txn.put(giver, b"%d" % (int(purses[giver]) - 1))
            txn.put(taker, b"%d" % (int(purses[taker]) + 1))

    def _audit(self, rng: random.Random) -> None:
        purses = self._db.snapshot().batch_get(_ACCOUNTS)
        if sum(map(int, purses.values())) != _PURSE * len(_ACCOUNTS):
            with self._lock:
                self.report.wrong_audits += 1


def _key(rng: random.Random) -> bytes:
    return _RAW + b"%06d" % rng.randrange(_KEYS)
