"""The log of an application: what its transactions append, what its readers get, and whether the two agree.

Each append also writes a *receipt*, a plain key, so that the final keys show which entries were committed.
"""

import contextlib
import contextvars
import itertools
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, NamedTuple
from unittest import mock

import pytikv
from pytikv import AsyncTransaction, AsyncTransactionClient, Outcome
from pytikv.client.txn.state import appends
from pytikv.client.txn.writes.prewrite import Prewrite
from pytikv.model.patterns import Log, LogEntry
from tests.application.truth.replay import Disagreement

Sleep = Callable[[float], Awaitable[None]]
_pause: contextvars.ContextVar[tuple[float, float, Sleep] | None] = contextvars.ContextVar("pause", default=None)


class _Append(NamedTuple):
    value: bytes
    call: AsyncTransaction
    txn: AsyncTransaction
    """The transaction that commits it. In a group commit, that is not the object of the call."""


class LogWitness:
    def __init__(self, prefix: bytes) -> None:
        self.log = Log("events", prefix=prefix)
        self._receipts, self._handled = prefix + b"receipt ", prefix + b"handled "
        self._position = prefix + b"position"
        self._appends: list[_Append] = []
        self._numbered: dict[int, bytes] = {}
        self._promises: list[tuple[list[bytes], int]] = []
        """For each call of `Log.last`: the entries that were committed before it began, and the number it returned."""
        self._committed: set[bytes] = set()

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        prewrite = Prewrite.run

        async def with_a_pause(*arguments: Any) -> None:
            before_s, after_s, sleep = _pause.get() or (0, 0, None)
            if before_s:
                await sleep(before_s)
            await prewrite(*arguments)
            if after_s:
                await sleep(after_s)

        with mock.patch.object(Prewrite, "run", with_a_pause):
            yield

    @property
    def window_s(self) -> float:
        return appends.WINDOW_MS / 1000

    @contextlib.contextmanager
    def pausing(self, rng: random.Random, sleep: Sleep) -> Iterator[None]:
        """Let the commits of this block stand still for about a window, before their prewrite or after it."""
        pause_s = rng.choice([0.95, 1.05, 1.3]) * self.window_s + rng.choice([0, 0.3])
        _pause.set((pause_s, 0, sleep) if rng.random() < 0.7 else (0, pause_s, sleep))
        try:
            yield
        finally:
            _pause.set(None)

    def forget(self) -> None:
        """Drop the transactions. Those of killed clients warn then."""
        self._appends.clear()

    async def append(self, txn: AsyncTransaction, rng: random.Random) -> None:
        """Append some entries, of which a savepoint may undo one."""
        for _ in range(rng.choice([1, 1, 2, 5])):
            value = b"%d " % len(self._appends) + b"-" * rng.choice([0, 0, 300])
            self._appends.append(_Append(value, txn, getattr(txn, "_lender", txn)))
            with txn.savepoint() as savepoint:
                await self.log.append(txn, value)
                await txn.put(self._receipts + value.split()[0], value)
                if rng.random() < 0.15:
                    savepoint.rollback()

    # --- readers ------------------------------------------------------------------------------------------------------

    def _note(self, after: int, entries: list[LogEntry]) -> None:
        for expected, (number, value) in enumerate(entries, after + 1):
            if number != expected or self._numbered.setdefault(number, value) != value:
                raise Disagreement(f"a reader of the log got {entries} after {after}, but others {self._numbered}")

    async def _stored_position(self, reader: Any) -> int:
        return int(await reader.get(self._position) or 0)

    async def last(self, db: AsyncTransactionClient) -> None:
        returned = [one.value for one in self._appends if one.call.outcome is Outcome.APPLIED]
        self._promises.append((returned, await self.log.last(db)))

    async def read(self, db: AsyncTransactionClient, rng: random.Random) -> None:
        after = rng.randint(0, max(self._numbered, default=0))
        async with self._unless_trimmed(db, after):
            self._note(after, await self.log.read(db, after=after, limit=rng.choice([1, 3, 1000])))

    async def follow(self, db: AsyncTransactionClient, rng: random.Random) -> None:
        after = max(self._numbered, default=0)
        async with self._unless_trimmed(db, after):
            with contextlib.suppress(pytikv.DeadlineExceeded), pytikv.deadline(rng.choice([0.02, 0.1, 0.3])):
                async for entry in self.log.follow(db, after=after):
                    self._note(after, [entry])
                    after += 1

    async def consume(self, db: AsyncTransactionClient, rng: random.Random) -> None:
        """Handle some entries in the transaction that moves the position. Perhaps trim what is handled."""

        async def handle(txn: AsyncTransaction) -> int:
            position = await self._stored_position(txn)
            async with self._unless_trimmed(db, position):
                entries = await self.log.read(db, after=position, limit=rng.choice([2, 1000]))
                self._note(position, entries)
                for number, value in entries:
                    await txn.insert(self._handled + b"%06d" % number, value)
                    await txn.put(self._position, b"%d" % number)
            return position

        # A competing consumer may have inserted the same keys.
        with contextlib.suppress(pytikv.KeyExists):
            position = await db.run(handle)
            if rng.random() < 0.3:
                await self.log.trim(db, before=position + 1)

    @contextlib.asynccontextmanager
    async def _unless_trimmed(self, db: AsyncTransactionClient, after: int) -> Any:
        try:
            yield
        except pytikv.InvalidArgument as error:
            if "trimmed" not in str(error) or await self._stored_position(db.snapshot()) <= after:
                raise

    # --- the verdict --------------------------------------------------------------------------------------------------

    async def read_everything(self, db: AsyncTransactionClient) -> None:
        if not self._appends:
            return
        self._committed = {value async for _, value in db.snapshot().scan_prefix(self._receipts)}
        position = await self._stored_position(db.snapshot())
        self._note(position, await self.log.read(db, after=position, limit=len(self._appends)))
        handled = [value async for _, value in db.snapshot().scan_prefix(self._handled)]
        if handled != [self._numbered[number] for number in range(1, position + 1)]:
            raise Disagreement(f"the consumers are at {position}, and have handled {handled} of {self._numbered}")

    def judge(self, stored_commits: Mapping[int, int]) -> int:
        """Return the number of entries. Raises Disagreement."""
        values = [self._numbered.get(number) for number in range(1, len(self._numbered) + 1)]
        if len(values) != len(self._committed) or set(values) != self._committed:
            raise Disagreement(f"the log has {values}, but these entries were committed: {sorted(self._committed)}")
        for returned, last in self._promises:
            if missed := self._committed.intersection(returned).difference(values[:last]):
                raise Disagreement(f"the log ended at {last}, although the commits of {missed} had returned")

        by_value = {one.value: one for one in self._appends}
        order = []
        for txn, run in itertools.groupby(values, lambda value: by_value[value].txn):
            if list(run) != [one.value for one in self._appends if one.txn is txn and one.value in self._committed]:
                raise Disagreement(f"the entries of transaction {txn.id} are apart or out of order: {values}")
            order.append((txn, txn.commit_ts or stored_commits[txn.id]))
        for (first, first_ts), (second, second_ts) in itertools.combinations(order, 2):
            has_overwritten = second_ts < first_ts and _written(first) & _written(second)
            if second_ts <= first.start_ts or has_overwritten:
                raise Disagreement(
                    f"transaction {first.id} depends on {second.id}, but is earlier in the log: {values}"
                )
        return len(values)


def _written(txn: AsyncTransaction) -> set[bytes]:
    return {key for key in txn._buffer.sorted_keys() if txn._buffer.written(key)}
