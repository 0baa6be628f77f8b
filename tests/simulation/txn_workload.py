"""The operations of simulated transactional clients: random transactions on few keys, recorded in a history.

A transaction may use three kinds of data, each with keys of its own:

* lists (`a-…`): an append reads the list and writes a longer list;
* registers (`r-…`): blind writes, writes after reads, inserts, deletions;
* accounts (`b-…`): transfers between two accounts, which must not change the total.

Every value is new, so that a read identifies its writer (a balance contains the number of its write). Some values are
too long for a write record. The kind of transaction is also random: optimistic, pessimistic or pipelined; 2PC, async
commit or 1PC; causal or not. So are its operations: gets, batches, scans in both directions, locking reads, savepoints
that are rolled back, rollbacks, and commits that time out or are cancelled. Snapshots, some of them of the past, read
at the same time. `txn_fresh_reads` adds a rare case, and reads without a snapshot.

After an error a client continues, and the outcome that the error reports is in the history. If an error and its
transaction report different outcomes, the simulation fails.
"""

import contextlib
import dataclasses
import itertools
import random
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, Final

from pytikv.calls.current import deadline
from pytikv.client.pages import Paging, drain
from pytikv.client.txn.for_tables.access import use_start_ts_as_id
from pytikv.errors import Outcome, TikvError
from pytikv.rt.interface import Runtime
from pytikv.testing.isolation import Op, OpKind, Txn, TxnHistory
from tests.simulation.simulated import SimulationOptions, attempt

_LONG_BYTES: Final = 300
_HISTORY_S: Final = 5.0
_MAX_AGE_S: Final = 6.0


def _is_list(key: bytes) -> bool:
    return key.startswith(b"a-")


def parse(key: bytes, value: bytes | None) -> Any:
    """Decode a value: a tuple of elements for a list, or the value of a register."""
    text = (value or b"").split(b"|")[0].decode()
    if _is_list(key):
        return tuple(int(element) for element in text.split(",")) if text else ()
    if value is None:
        return None
    return text if key.startswith(b"b-") else int(text)


def balance(value: str) -> int:
    """Return the balance in an account's value."""
    return int(value.split("#")[0])


@dataclasses.dataclass(slots=True)
class Running:
    """A running transaction or snapshot, and its record.

    `facts`: reads to record only after the commit, because an insert then proves that the key did not exist. `hidden`:
    keys that were inserted and deleted again, which leaves no trace.
    """

    source: Any
    record: Txn
    is_pipelined: bool = False
    facts: list[Op] = dataclasses.field(default_factory=list)
    hidden: set[bytes] = dataclasses.field(default_factory=set)

    def note_read(self, key: bytes, value: bytes | None, *, locked: bool = False) -> Any:
        """Record the result of a read, and return the decoded value."""
        seen = parse(key, value)
        if _is_list(key):
            self.record.read_list(key, seen, locked=locked)
        elif key not in self.hidden:
            self.record.read(key, seen, locked=locked)
        return seen

    def note_write(self, key: bytes, value: Any) -> None:
        self.hidden.discard(key)
        self.record.write(key, value)

    def note_deleted(self, key: bytes) -> None:
        """Record a deletion. If the key was inserted in this transaction, nothing has changed."""
        if all(fact.key != key for fact in self.facts):
            self.record.write(key, None)
            return
        self.hidden.add(key)
        ops = self.record.ops
        first = next((place for place, op in enumerate(ops) if op.key == key and op.kind is OpKind.WRITE), len(ops))
        self.record.ops = [op for place, op in enumerate(ops) if place < first or op.key != key]


@dataclasses.dataclass
class TxnProcess:
    """One client, which runs one transaction after the other."""

    number: int
    client: Any
    rt: Runtime
    history: TxnHistory
    workload: TxnWorkload
    rng: random.Random

    async def run(self) -> None:
        """Run all transactions. Errors with a known meaning are recorded, others end the simulation."""
        for _ in range(self.workload.options.operations):
            # The history has recorded the error, so the next transaction can follow.
            await attempt(self._do_next())
            await self.rt.sleep(self.rng.expovariate(1 / self.workload.options.pause_seconds))

    async def _do_next(self) -> None:
        if self.rng.random() < self.workload.options.snapshot_share:
            await self._read_snapshot()
        else:
            await self._transact()

    async def open_accounts(self) -> None:
        """Write the initial balances, and retry until this succeeds."""
        while True:
            record = self.history.begin(self.number, note="opening")
            with contextlib.suppress(TikvError):
                run = Running(await self.client.begin(), record)
                record.start_ts = int(run.source.start_ts)
                for key, amount in self.workload.accounts.items():
                    if (old := await self._get(run, key)) is None:
                        await self._write(run, key, f"{amount}#{next(self.workload.elements)}")
                    else:
                        assert balance(old) == amount
                await self._commit(run)
                if run.source.outcome is Outcome.APPLIED:
                    return

    async def lock_all(self) -> None:
        """Lock every key once. This resolves all remaining locks, even those that do not block readers."""
        txn = await self.client.begin(pessimistic=True)
        await txn.lock_keys(self.workload.names)
        await txn.commit()

    async def read_all(self) -> None:
        """Read every key once, by scan and by get. This must succeed, because all faults have ended."""
        run = Running(self.client.snapshot(), self.history.begin(self.number, note="the last"))
        await self._scan(run, self.workload.names, reverse=False, limit=None)
        run.record.start_ts = int(run.source.ts)
        await self._batch_get(run, self.workload.names)
        self.history.committed(run.record)

    # --- snapshots ----------------------------------------------------------------------------------------------------

    async def _read_snapshot(self) -> None:
        rng = self.rng
        is_past = rng.random() < 0.3
        record = self.history.begin(self.number, stale=is_past, note="snapshot")
        ts = None
        if is_past:
            now = await self.client.current_timestamp()
            ts = int(now) - (int(rng.uniform(0, _HISTORY_S) * 1000) << 18)
            record.start_ts = ts
        run = Running(self.client.snapshot(ts), record)
        # The snapshot's timestamp is known only after the first read.
        if ts is None:
            await self._get(run, rng.choice(self.workload.names))
            record.start_ts = int(run.source.ts)
        for _ in range(rng.randint(1, 3)):
            await self._read_some(run)
        self.history.committed(record)

    async def _read_some(self, run: Running) -> None:
        rng, workload = self.rng, self.workload
        keys = rng.choice([workload.lists, workload.registers, list(workload.accounts), workload.names])
        how = rng.random()
        if how < 0.4:
            await self._get(run, rng.choice(keys))
        elif how < 0.7 or run.is_pipelined:
            await self._batch_get(run, keys)
        else:
            await self._scan(run, keys, reverse=rng.random() < 0.5, limit=rng.choice([None, None, 1, 2]))

    async def _get(self, run: Running, key: bytes) -> Any:
        return run.note_read(key, await run.source.get(key))

    async def _batch_get(self, run: Running, keys: Sequence[bytes]) -> None:
        found = await run.source.batch_get(keys)
        for key in keys:
            run.note_read(key, found.get(key))

    async def _scan(self, run: Running, keys: Sequence[bytes], *, reverse: bool, limit: int | None) -> None:
        """Scan from the first to the last of `keys`. Missing keys count as read, as far as the scan came."""
        # The few keys of a simulation make a long scan only with such pages.
        paging = Paging(1, long_after=1) if len(keys) % 2 else Paging()
        found = dict(await drain(run.source._scan(min(keys), max(keys) + b"\x00", limit, reverse, False, paging)))
        last = None if limit is None or len(found) < limit else list(found)[-1]
        for key in sorted(keys, reverse=reverse):
            if last is None or (key >= last if reverse else key <= last):
                run.note_read(key, found.pop(key, None))
        assert not found, f"a scan returned unknown keys: {sorted(found)}"

    # --- transactions -------------------------------------------------------------------------------------------------

    def _draw_options(self) -> dict[str, Any]:
        rng, workload = self.rng, self.workload
        options: dict[str, Any] = {
            "async_commit": rng.random() < workload.options.async_commit_share,
            "one_pc": rng.random() < workload.options.one_pc_share,
            "causal": rng.random() < workload.options.causal_share,
            "pessimistic": rng.random() < workload.options.pessimistic_share,
        }
        # With a short TTL, other clients may roll the transaction back while it runs.
        if rng.random() < workload.options.short_ttl_share:
            options["lock_ttl_ms"] = rng.choice([1, 50, 500])
        if options["pessimistic"]:
            options["fair_locking"] = rng.random() < 0.3
        elif rng.random() < workload.pipelined_share:
            # These options send every write immediately.
            options |= {"pipelined": True, "flush_keys": 1, "flush_bytes": 1}
        return options

    async def _begin(self, options: dict[str, Any], *, skips: bool = True) -> Running:
        """Begin a transaction. Without `skips` it uses PD's next timestamp, which our client leaves out."""
        note = " ".join(name for name, on in options.items() if on is True and name != "pessimistic")
        # A causal commit is not recorded as such, because later transactions must see it like any other.
        record = self.history.begin(self.number, pessimistic=options["pessimistic"], note=note)
        if not skips:
            options = options | {"start_ts": await self.client.current_timestamp() - 1}
        txn = await self.client.begin(**options)
        if not skips:
            use_start_ts_as_id(txn)
        record.start_ts = int(txn.start_ts)
        return Running(txn, record, "pipelined" in options)

    async def _transact(self) -> None:
        began = self.rt.now()
        run = await self._begin(self._draw_options())
        async with self._rolled_back_upon_errors(run):
            for _ in range(self.rng.randint(1, 4)):
                await self._step(run)
            if self.rng.random() < 0.08 or self.rt.now() - began > _MAX_AGE_S:
                await run.source.rollback()
                self.history.aborted(run.record)
                return
        await self._commit(run)

    @contextlib.asynccontextmanager
    async def _rolled_back_upon_errors(self, run: Running) -> AsyncIterator[None]:
        try:
            yield
        except TikvError as error:
            run.record.note += f"; {error.code}"
            self.history.aborted(run.record)
            await attempt(run.source.rollback())
            raise

    async def _step(self, run: Running) -> None:
        """Run one operation. Pipelined transactions do not support scans, locks and savepoints."""
        rng = self.rng
        how = rng.random()
        if how < 0.3:
            await self._read_some(run)
            return
        if how < 0.4 and not run.is_pipelined:
            await (self._undone if rng.random() < 0.5 else self._lock)(run)
            return
        await rng.choices((self._append, self._change_register, self._transfer), self.workload.options.weights)[0](run)

    async def _read_for_update(self, run: Running, key: bytes) -> Any:
        """Read a key that will be changed. A pessimistic transaction locks the key first."""
        if run.record.pessimistic:
            return run.note_read(key, await run.source.get_for_update(key), locked=True)
        return await self._get(run, key)

    def _encode(self, key: bytes, value: Any) -> bytes:
        text = ",".join(str(element) for element in value) if _is_list(key) else str(value)
        padding = b"|" + b"." * _LONG_BYTES if self.rng.random() < 0.2 else b""
        return text.encode() + padding

    async def _append(self, run: Running) -> None:
        key = self.rng.choice(self.workload.lists)
        seen = await self._read_for_update(run, key)
        element = next(self.workload.elements)
        await run.source.put(key, self._encode(key, (*seen, element)))
        run.record.append(key, element)

    async def _write(self, run: Running, key: bytes, value: Any) -> None:
        await run.source.put(key, self._encode(key, value))
        run.note_write(key, value)

    async def _change_register(self, run: Running) -> None:
        rng, key = self.rng, self.rng.choice(self.workload.registers)
        how = rng.random()
        if how < 0.15:
            if run.is_pipelined and any(fact.key == key for fact in run.facts):
                # Whether the deletion leaves a record depends on earlier flushes.
                return
            await run.source.delete(key)
            run.note_deleted(key)
            return
        if how < 0.3 and key not in run.record.writes() and key not in run.hidden:
            value = next(self.workload.elements)
            await run.source.insert(key, self._encode(key, value))
            run.facts.append(Op(OpKind.READ, key, None, locked=run.record.pessimistic))
            run.note_write(key, value)
            return
        if how < 0.6:
            await self._read_for_update(run, key)
        await self._write(run, key, next(self.workload.elements))

    async def _transfer(self, run: Running) -> None:
        rng = self.rng
        source, target = rng.sample(list(self.workload.accounts), 2)
        have = balance(await self._read_for_update(run, source))
        other = balance(await self._read_for_update(run, target))
        amount = rng.randint(0, have)
        await self._write(run, source, f"{have - amount}#{next(self.workload.elements)}")
        await self._write(run, target, f"{other + amount}#{next(self.workload.elements)}")

    async def _lock(self, run: Running) -> None:
        """Lock some keys, which may be written later or not."""
        keys = self.rng.sample(self.workload.names, 2)
        wait = {"wait": self.rng.choice([None, 0, 0.1])} if run.record.pessimistic else {}
        await run.source.lock_keys(keys, **wait)

    async def _undone(self, run: Running) -> None:
        """Write within a savepoint that is rolled back. Nobody may ever see these writes."""
        with contextlib.suppress(_Undo):
            async with run.source.savepoint():
                key = self.rng.choice(self.workload.registers)
                await run.source.put(key, self._encode(key, next(self.workload.elements)))
                raise _Undo

    # --- commit -------------------------------------------------------------------------------------------------------

    async def _commit(self, run: Running) -> None:
        txn = run.source
        self.history.committing(run.record)
        how = self.rng.random() / (self.workload.options.cancel_share or 1e-9)
        try:
            if how < 0.5:
                with deadline(self.rng.expovariate(1 / 0.05)):
                    await txn.commit()
            elif how < 1:
                await self._commit_cancelled(txn)
            else:
                await txn.commit()
        except TikvError as error:
            run.record.note += f"; {error.code}"
            if error.outcome is not txn.outcome:
                raise AssertionError(f"the error reports {error.outcome}, the transaction {txn.outcome}") from error
            self._record_outcome(run)
            raise
        self._record_outcome(run)

    async def _commit_cancelled(self, txn: Any) -> None:
        """Commit in a task that is cancelled after some time. The transaction reports the outcome."""
        task = self.rt.spawn(attempt(txn.commit()), name="commit")
        await self.rt.sleep(self.rng.expovariate(1 / 0.02))
        task.cancel()
        while not task.done():
            await self.rt.sleep(0.001)

    def _check_against_pd(self, commit_ts: int | None) -> None:
        """Fail if a snapshot at PD's next timestamp would miss a commit that has returned."""
        issued_ts = self.workload.last_issued_ts()
        if commit_ts is not None and issued_ts is not None and commit_ts > issued_ts + 1:
            raise AssertionError(f"the commit at {commit_ts} is ahead of PD, whose last timestamp is {issued_ts}")

    def _record_outcome(self, run: Running) -> None:
        txn, record = run.source, run.record
        record.id_ts = txn.id
        if txn.outcome is Outcome.APPLIED:
            self._check_against_pd(txn.commit_ts)
            record.ops[:0] = run.facts
            self.history.committed(record, None if txn.commit_ts is None else int(txn.commit_ts))
        elif txn.outcome is not Outcome.UNDETERMINED:
            self.history.aborted(record)


class _Undo(Exception):
    """Rolls back a savepoint."""


# --- txn options ------------------------------------------------------------------------------------------------------
# The options of a simulation of transactions, and the keys of its workload.

_BALANCE: Final = 100


@dataclasses.dataclass(frozen=True, slots=True)
class TxnRunOptions(SimulationOptions):
    """The options of one run. `weights` are for lists, registers and accounts. Shares are of all transactions."""

    operations: int = 25
    pessimistic_share: float = 0.4
    async_commit_share: float = 0.6
    one_pc_share: float = 0.6
    causal_share: float = 0.1
    snapshot_share: float = 0.2
    cancel_share: float = 0.1
    short_ttl_share: float = 0.1
    collision_share: float = 0.1
    late_share: float = 0.0
    """Share of writes that reach the store late (`late_requests`)."""
    weights: tuple[int, int, int] = (4, 4, 3)
    gc: bool = True
    fresh_share: float = 0.1
    crowd_share: float = 0.0
    """Share of the operations of `serial_workload` in which several calls of `run` race on one rule."""

    @classmethod
    def draw(cls, seed: int, **fixed: Any) -> TxnRunOptions:
        rng = random.Random(f"txn options {seed}")
        drawn: dict[str, Any] = cls.drawn(rng) | {
            # A store in v1ttl mode does not support transactions.
            "api_version": rng.choice(["1", "2"]),
            "keys": rng.randint(1, 3),
            "client_deaths": rng.choice([0, 2, 4, 8]),
            "pessimistic_share": rng.choice([0.0, 0.3, 0.6, 1.0]),
            "async_commit_share": rng.choice([0.0, 0.5, 1.0]),
            "one_pc_share": rng.choice([0.0, 0.5, 1.0]),
            "causal_share": rng.choice([0.0, 0.0, 0.2]),
            "cancel_share": rng.choice([0.0, 0.1, 0.3]),
            "short_ttl_share": rng.choice([0.0, 0.1, 0.5]),
            "collision_share": rng.choice([0.0, 0.1]),
            "clock_step_seconds": rng.choice([0.05, 0.5]),  # real PD: 0.05
            "late_share": rng.choice([0.0, 0.0, 0.1, 0.3]),
            "weights": rng.choice([(4, 4, 3), (1, 0, 0), (0, 1, 0), (0, 0, 1)]),
            "fresh_share": rng.choice([0.0, 0.1, 0.4]),
            "crowd_share": rng.choice([0.0, 0.2, 0.5]),
        }
        return cls(**(drawn | fixed))


class TxnWorkload:
    """What the clients of a run share: options, keys, and the source of new values."""

    def __init__(self, options: TxnRunOptions, pipelined_share: float = 0.05) -> None:
        self.options = options
        self.pipelined_share = pipelined_share
        self.last_issued_ts: Callable[[], int | None] = lambda: None
        """Returns PD's newest timestamp without taking one, or None if that is not known."""
        self.elements = itertools.count(1)
        self.lists = [b"a-%d" % number for number in range(options.keys)]
        self.registers = [b"r-%d" % number for number in range(options.keys)]
        self.accounts = {b"b-%d" % number: _BALANCE for number in range(options.keys + 1)}
        self.names = [*self.lists, *self.accounts, *self.registers]
