"""A client that runs random transactions of all isolation levels on few keys, and records them (`serial_history`).

Most are serializable. They get keys, scan in both directions with limits or stop early, lock, put, insert, delete keys
and ranges, and roll back savepoints. The others commit in every way, so that the checks meet all kinds of locks.

Some operations are crowds: several calls of `run` at once, which read and change the same range or row as the crowds of
all other clients. So they conflict, take turns and are retried. Each attempt is a transaction of the history.
"""

import contextlib
import dataclasses
import random
from collections.abc import Awaitable, Callable
from typing import Any, Final

from pytikv.calls.current import deadline
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import KeyExists, Outcome, TikvError
from pytikv.rt.interface import Runtime
from tests.simulation.serial_history import Exists, Get, HistoryStep, Pairs, Played, Scan, Undone, Write
from tests.simulation.simulated import attempt
from tests.simulation.txn_workload import TxnRunOptions

KEYS: Final = [b"s-%02d" % number for number in range(14)]
END: Final = b"s."
_LEVELS: Final = ("serializable", "serializable", "serializable", "SI", "RC")
_LONG_VALUE: Final = b"|" + b"." * 300
_MAX_AGE_S: Final = 6.0
_FEW_ATTEMPTS: Final = 6
_CROWDED_KEYS: Final = KEYS[:6]
_CROWDED_RANGE: Final = KEYS[0], KEYS[6]
_CROWDED_ROW: Final = KEYS[-1]


class _TooOld(Exception):
    """Raised to end `run` when an attempt is so old that garbage collection may have removed its data."""


@dataclasses.dataclass
class SerialProcess:
    """One client, which runs one transaction or crowd after the other."""

    client: AsyncTransactionClient
    rt: Runtime
    history: list[Played]
    options: TxnRunOptions
    rng: random.Random

    async def run(self) -> None:
        """Run all transactions. Errors with a known meaning are recorded, others are raised."""
        left = self.options.operations
        while left > 0:
            if self.rng.random() < self.options.crowd_share:
                calls = self.rng.randint(1, 3)
                await self._crowd(calls)
                left -= calls
            else:
                await attempt(self._transact())
                left -= 1
            await self.rt.sleep(self.rng.expovariate(1 / self.options.pause_seconds))

    def _draw_options(self) -> dict[str, Any]:
        rng, shares = self.rng, self.options
        options: dict[str, Any] = {
            "isolation": rng.choice(_LEVELS),
            "async_commit": rng.random() < shares.async_commit_share,
            "one_pc": rng.random() < shares.one_pc_share,
            "causal": rng.random() < shares.causal_share,
            "pessimistic": rng.random() < shares.pessimistic_share,
            "cache": rng.random() < 0.8,
        }
        if rng.random() < shares.short_ttl_share:
            options["lock_ttl_ms"] = rng.choice([1, 50, 500])
        if options["pessimistic"]:
            options["fair_locking"] = rng.random() < 0.3
        return options

    async def _transact(self) -> None:
        options, began = self._draw_options(), self.rt.now()
        txn = await self.client.begin(**options)
        played = Played(options, int(txn.start_ts))
        self.history.append(played)
        try:
            for _ in range(self.rng.randint(1, 5)):
                await self._step(txn, played.steps)
            # Garbage collection keeps only what young transactions need.
            if self.rt.now() - began < _MAX_AGE_S:
                await self._commit(txn, played)
        except TikvError as error:
            played.error = error.code
        await txn.rollback()

    async def _commit(self, txn: AsyncTransaction, played: Played) -> None:
        played.outcome = Outcome.UNDETERMINED
        try:
            if self.rng.random() < self.options.cancel_share:
                with deadline(self.rng.expovariate(1 / 0.05)):
                    await txn.commit()
            else:
                await txn.commit()
        except TikvError as error:
            if error.outcome is not txn.outcome:
                raise AssertionError(f"the error reports {error.outcome}, the transaction {txn.outcome}") from error
            played.error = error.code
        played.outcome, played.commit_ts = txn.outcome, txn.commit_ts

    async def _crowd(self, calls: int) -> None:
        rule = SerialProcess._change_range if self.rng.random() < 0.7 else SerialProcess._change_row
        await self.rt.gather(*(self._run_retried(rule) for _ in range(calls)))

    async def _run_retried(self, rule: _Rule) -> None:
        """Call `run` with a rule and perhaps a further step, and record each attempt."""
        options, seed = self._draw_options(), self.rng.random()
        options["isolation"] = "serializable"
        attempts: list[tuple[AsyncTransaction, Played]] = []

        async def work(txn: AsyncTransaction) -> None:
            _note_outcomes(attempts)
            began, played = self.rt.now(), Played(options, int(txn.start_ts), own_id=txn.id)
            self.history.append(played)
            attempts.append((txn, played))
            # Each attempt takes the same steps, as that of a real program does.
            process = dataclasses.replace(self, rng=random.Random(seed))
            await rule(process, txn, played.steps)
            if process.rng.random() < 0.4:
                await process._step(txn, played.steps)
            if self.rt.now() - began >= _MAX_AGE_S:
                raise _TooOld
            played.outcome = Outcome.UNDETERMINED

        try:
            with contextlib.suppress(TikvError, _TooOld):
                # A call with few attempts is soon urgent, so that its retries take locks.
                await self.client.run(work, attempts=_FEW_ATTEMPTS if seed < 0.5 else None, **options)
        finally:
            # A commit that withdraws gets another id, and its client may die after that.
            for txn, played in attempts:
                played.own_id = txn.id
        _note_outcomes(attempts)

    async def _change_range(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        """Read a range, and add a key to it or remove one."""
        found = [pair async for pair in txn.scan(*_CROWDED_RANGE)]
        steps.append(Scan(*_CROWDED_RANGE, reverse=False, keys_only=False, wanted=None, found=found))
        key = self.rng.choice(_CROWDED_KEYS)
        value = None if key in dict(found) else self._value()
        await (txn.delete(key) if value is None else txn.put(key, value))
        steps.append(Write(key, value))

    async def _change_row(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        found, value = await txn.batch_get([_CROWDED_ROW]), self._value()
        steps.append(Get([_CROWDED_ROW], found))
        await txn.put(_CROWDED_ROW, value)
        steps.append(Write(_CROWDED_ROW, value))

    async def _step(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        kinds = (self._get, self._scan, self._lock, self._write, self._insert, self._delete_range, self._savepoint)
        await self.rng.choices((*kinds, self._batch_scan), (3, 4, 1.5, 5, 0.7, 0.7, 0.7, 1))[0](txn, steps)

    async def _get(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        keys = self.rng.sample(KEYS, self.rng.choice([1, 1, 3]))
        if len(keys) > 1:
            steps.append(Get(keys, await txn.batch_get(keys)))
            return
        value = await txn.get(keys[0])
        steps.append(Get(keys, {} if value is None else {keys[0]: value}))

    async def _scan(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        rng = self.rng
        start, end = sorted(rng.sample([*KEYS, END], 2))
        reverse, keys_only = rng.random() < 0.5, rng.random() < 0.3
        limit, stop = rng.choice([None, None, 1, 2]), rng.choice([None, None, 1, 2])
        found: Pairs = []
        pairs = txn.scan(start, end, limit=limit, reverse=reverse, keys_only=keys_only, batch_size=rng.choice([1, 9]))
        async for pair in pairs:
            found.append(pair)
            if len(found) == stop:
                break
        steps.append(Scan(start, end, reverse, keys_only, min(filter(None, (limit, stop)), default=None), found))

    async def _batch_scan(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        rng = self.rng
        bounds = [sorted(rng.sample([*KEYS, END], 2)) for _ in range(2)]
        ranges = [(start, end) for start, end in bounds]
        reverse, keys_only, limit = rng.random() < 0.5, rng.random() < 0.3, rng.choice([1, 2, 9])
        parts = await txn.batch_scan(ranges, each_limit=limit, reverse=reverse, keys_only=keys_only)
        for (start, end), found in zip(ranges, parts, strict=True):
            steps.append(Scan(start, end, reverse, keys_only, limit, found))

    async def _lock(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        keys, how = self.rng.sample(KEYS, self.rng.randint(1, 2)), self.rng.random()
        if how < 0.2:
            await txn.lock_keys(keys)
        elif how < 0.4:
            steps.append(Exists(keys[0], await txn.exists_for_update(keys[0])))
        else:
            only_if_exists = txn.is_pessimistic and how < 0.7
            steps.append(Get(keys, await txn.batch_get_for_update(keys, only_if_exists=only_if_exists)))

    def _value(self) -> bytes:
        # Few values, so that some writes change nothing, or take a change back.
        return b"%d" % self.rng.randrange(6) + (_LONG_VALUE if self.rng.random() < 0.2 else b"")

    async def _write(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        key, value = self.rng.choice(KEYS), None if self.rng.random() < 0.4 else self._value()
        await (txn.delete(key) if value is None else txn.put(key, value))
        steps.append(Write(key, value))

    async def _insert(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        key, value = self.rng.choice(KEYS), self._value()
        try:
            await txn.insert(key, value)
        except KeyExists:
            steps.append(Exists(key, exists=True))
        else:
            steps += [Exists(key, exists=False), Write(key, value)]

    async def _delete_range(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        """Delete a few neighbouring keys. The replay checks that it has deleted exactly those that existed."""
        first = self.rng.randrange(len(KEYS))
        inside = KEYS[first : first + self.rng.randint(1, 4)]
        start, end = inside[0], inside[-1] + b"\0"
        buffer = txn._buffer
        before = {key: buffer.written(key) for key in inside}
        await txn.delete_range(start, end)
        # A scan would show the keys too, but it would also enter the range into the read log in place of the call.
        deleted = [key for key in inside if buffer.written(key) != before[key]]
        found = [(key, b"") for key in deleted]
        steps.append(Scan(start, end, reverse=False, keys_only=True, wanted=None, found=found))
        steps += [Write(key, None) for key in deleted]

    async def _savepoint(self, txn: AsyncTransaction, steps: list[HistoryStep]) -> None:
        inner: list[HistoryStep] = []
        with txn.savepoint() as savepoint:
            # An optimistic insert that is rolled back is never checked, so it shows nothing.
            for kind in self.rng.choices((self._get, self._scan, self._lock, self._write, self._delete_range), k=3):
                await kind(txn, inner)
            savepoint.rollback()
        steps.append(Undone(inner))


_Rule = Callable[[SerialProcess, AsyncTransaction, list[HistoryStep]], Awaitable[None]]


def _note_outcomes(attempts: list[tuple[AsyncTransaction, Played]]) -> None:
    """Record how the attempts of a call have ended, and forget them."""
    for txn, played in attempts:
        played.outcome, played.commit_ts = txn.outcome, txn.commit_ts
    attempts.clear()
