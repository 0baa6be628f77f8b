"""One client that compares each answer with the truth at once. New work is a method with a weight in `work`."""

import collections
import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Any
from unittest import mock

from pytikv import AsyncTransaction, AsyncTransactionClient
from pytikv.model import RowError, RowExists, SchemaError, UniqueViolation
from pytikv.model.queries.running import plan_race
from pytikv.testing.sim import SimRuntime
from tests.application.program import Program
from tests.application.truth.answers import Call, Refusal, Refused
from tests.application.truth.database import Database, empty, time_at
from tests.application.truth.query import Query
from tests.application.truth.replay import Disagreement, difference, true_answer
from tests.application.truth.schema import Index, Table
from tests.application.workload import lone_calls, probes, reads, writes
from tests.application.workload.aiming import fruitful_read
from tests.application.workload.close_values import EXPIRY_STEP_S, CloseDraw

_READS = {
    reads.draw_read: 16,
    lone_calls.every_page: 2.5,
    lone_calls.in_order_of_index: 1.9,
    lone_calls.every_page_from_the_end: 1.5,
}
_LAST_WAIT_S = 5 * EXPIRY_STEP_S
_SHOWN_CHARS = 100


class Session:
    def __init__(self, draw: CloseDraw, program: Program, db: AsyncTransactionClient, rt: SimRuntime) -> None:
        self.program = program
        self.counts: collections.Counter[str] = collections.Counter()
        self.history: list[tuple[str, Any]] = []
        """The source of each call, with its answer."""
        self._draw, self._db, self._rt = draw, db, rt
        self._tables = list(draw.schema.tables.values())
        self._unbuilt = [(table, index) for table in self._tables for index in table.indexes if index.is_new]
        self._truth = Database(draw.schema, empty(draw.schema), 0)
        self._rows_before, self._calls_before = self._truth.stored, 0
        draw.now, draw.guess = lambda: self._truth.now, self._truth.copy

    def last_piece(self) -> Iterator[str]:
        """Describe the rows before the last piece of work, and its calls."""
        sources = "".join(source for source, _ in self.history[self._calls_before :])
        for table in self._tables:
            if table.name in sources:
                yield f"the rows of {table.name} at {self._truth.now}:"
                yield from (f"    {writes.record(row)}," for row in self._rows_before[table.name].values())
        yield "the calls since then:"
        for source, answer in self.history[self._calls_before :]:
            yield f"    {source}" if answer is ... else f"    {source}  # {repr(answer)[:_SHOWN_CHARS]}"

    async def fill(self) -> None:
        await self._begin_piece()
        for call in writes.first_rows(self._draw):
            await self._compare(call, self._db)

    async def work(self) -> None:
        """Do one drawn piece of work, and then compare the tables that it has changed."""
        kinds = {
            self.single_read: 80,
            self.probe: 40,
            self.similar_reads: 10,
            self.arrow_read: 1,
            self.single_write: 7,
            self.transaction: 4,
            self.pages_with_writes: 1.5,
            self.old_snapshot: 0.7,
            self.overtaken_update: 1,
            self.job: 1,
            self.later: 2,
        }
        table = self._draw.table()
        await self._begin_piece()
        if len(self._truth.rows(table)) < table.ids // 2 and self._draw.chance(0.1):
            await self._refill(table)
        else:
            await self._draw.choices(list(kinds), list(kinds.values()))[0](table)
        for changed in self._tables:
            if self._truth.stored[changed.name] != self._rows_before[changed.name]:
                await self._compare_stored(changed, self._draw.some(changed.indexes, 1, 1))

    async def finish(self) -> None:
        """Compare all indexes. `check` finds the stray entries and groups that a read skips."""
        for table in self._tables:
            await self._begin_piece()
            await self._compare_stored(table, table.indexes)
            await self._run(f"check({table.name}, txn)", self._db)

    async def _begin_piece(self) -> None:
        self._truth.now = time_at(await self._db.current_timestamp())
        self._rows_before, self._calls_before = self._truth.stored, len(self.history)
        self._aim()

    def _aim(self) -> None:
        stored = {table.name: list(self._truth.stored[table.name].values()) for table in self._tables}
        self._draw.targets = {name: self._draw.choice(rows) for name, rows in stored.items() if rows}

    # --- calls --------------------------------------------------------------------------------------------------------

    def _note(self, source: str) -> None:
        self.history.append((source, ...))

    async def _run(self, source: str, txn: Any) -> Any:
        self._note(source)
        return await self.program.run(source, txn)

    async def _compare(self, call: Call | None, txn: Any) -> None:
        """Make a call and those that follow from it. Raises `Disagreement`."""
        while call is not None:
            call = await self._compare_one(call, txn)

    async def _compare_one(self, call: Call, txn: Any) -> Call | None:
        try:
            answer = await self._run(call.source, txn)
        except (RowError, RowExists, UniqueViolation, SchemaError) as error:
            answer = Refusal(type(error).__name__, str(error))
        self.history[-1] = call.source, answer
        if self._has_no_path(call, answer):
            self.counts["without a path"] += 1
            return None
        self._judge(call, answer)
        return None if isinstance(answer, Refusal) else call.then(answer)

    def _has_no_path(self, call: Call, answer: Any) -> bool:
        if not isinstance(answer, Refusal) or not call.lacks:
            return False
        if answer.name == "SchemaError":
            return bool(self._unbuilt)
        return any(permission in answer.message for permission in call.lacks)

    def _judge(self, call: Call, answer: Any) -> None:
        expected = true_answer(self._truth, call, answer)
        # In a list, NaN equals itself.
        if isinstance(expected, Refused) or [answer] != [expected]:
            raise Disagreement("\n".join(["the last answer is wrong:", *difference(answer, expected)]))
        is_query = ".select(" in call.source
        self.counts["compared" if is_query else "calls by key"] += 1

    async def _compare_stored(self, table: Table, indexes: tuple[Index, ...]) -> None:
        await self._compare(reads.all_of(Query(table)), self._db)
        stored = _exact_values(self.history[-1][1])
        for index in indexes:
            if (table, index) not in self._unbuilt:
                await self._compare(lone_calls.whole_index(table, index), self._db)
                if changed := _exact_values(self.history[-1][1]) - stored:
                    raise Disagreement(f"the index gives values in a form that no row has: {sorted(changed)}")

    def _read(self, table: Table) -> Call:
        return self._draw.kind(_READS)(self._draw, table)

    def _fruitful_read(self, table: Table) -> Call:
        return fruitful_read(self._draw, table, self._truth) if self._draw.chance(0.4) else self._read(table)

    def _write(self, table: Table) -> Call:
        kinds = {writes.draw_write: 7, writes.update_by_query: 1, lone_calls.update_by_formulas: 1}
        return self._draw.kind(kinds)(self._draw, table)

    # --- pieces of work -----------------------------------------------------------------------------------------------

    async def single_read(self, table: Table) -> None:
        await self._compare(self._fruitful_read(table), self._db)

    async def probe(self, table: Table) -> None:
        [kind] = self._draw.choices(list(probes.PROBES), list(probes.PROBES.values()))
        for call in kind(self._draw, table, self._truth.rows(table)):
            await self._compare(call, self._db)

    async def similar_reads(self, table: Table) -> None:
        """Repeat the same choices with the values of other rows. A table caches its plans by the shape of a query."""
        seed = self._draw.getrandbits(64)
        for row in self._draw.some(self._truth.rows(table), 3, 3):
            self._draw.seed(seed)
            self._draw.targets[table.name] = row
            call: Call | None = self._read(table)
            while call is not None:
                call = await self._compare_warm_and_cold(call)

    async def _compare_warm_and_cold(self, call: Call) -> Call | None:
        """Like `_compare_one`. A table without its caches must be right too, and give the same cursor or error."""
        following = await self._compare_one(call, self._db)
        warm = self.history[-1][1]
        with contextlib.ExitStack() as cold:
            cold.enter_context(mock.patch.object(plan_race, "_histories", {}))
            for table in self._tables:
                cold.enter_context(mock.patch.object(self.program.names[table.name].queries.planner, "_compiled", {}))
            await self._compare_one(call, self._db)
        answer = self.history[-1][1]
        # The truth has judged the rows of both answers, and their order if they have one. It knows no cursors or texts.
        if isinstance(warm, Refusal) and isinstance(answer, Refusal):
            # Without an order, another row may be the first whose property fails.
            is_same = warm.message.partition(" computed for ")[0] == answer.message.partition(" computed for ")[0]
        else:
            is_definite = "page(" in call.source or isinstance(warm, Refusal) or isinstance(answer, Refusal)
            is_same = not is_definite or repr(warm) == repr(answer)
        if not is_same:
            raise Disagreement(f"with empty caches the answer differs from {warm!r}")
        self.counts["also with empty caches"] += 1
        return following

    async def arrow_read(self, table: Table) -> None:
        await self._compare(lone_calls.as_arrow(self._draw, table), self._db)

    async def single_write(self, table: Table) -> None:
        await self._compare(self._write(table), self._db)

    async def pages_with_writes(self, table: Table) -> None:
        kind = self._draw.choice([lone_calls.pages_with_writes] * 3 + [writes.move_between_pages])
        await self._compare(kind(self._draw, table), self._db)

    async def job(self, table: Table) -> None:
        await self._compare(lone_calls.job(self._draw, table, self._truth), self._db)

    async def _refill(self, table: Table) -> None:
        self._draw.targets = {}
        await self._compare(writes.new_rows(self._draw, self._truth.copy(), table), self._db)

    async def later(self, table: Table) -> None:
        """Between the first pages of some queries and their further ones, let rows expire and build an index."""
        first_pages = [reads.page(reads.paged_query(self._draw, table), 3) for _ in range(2)]
        second_pages = [await self._compare_one(call, self._db) for call in first_pages]
        if self._unbuilt and self._draw.chance(0.5):
            table, index = self._unbuilt.pop()
            await self._run(f"{table.name}.build_index(txn, {index.name!r})", self._db)
        if self._rt.world.now < _LAST_WAIT_S:
            await self._rt.sleep(EXPIRY_STEP_S - self._rt.time() % EXPIRY_STEP_S)
        self._truth.now = time_at(await self._db.current_timestamp())
        for call in second_pages:
            await self._compare(call, self._db)

    async def old_snapshot(self, table: Table) -> None:
        self._note("snapshot = db.snapshot()")
        snapshot = await self._db.snapshot()
        await self.single_write(table)
        self._note("txn = snapshot")
        latest, self._truth.stored = self._truth.stored, self._rows_before
        for _ in range(3):
            await self._compare(self._read(table), snapshot)
        self._truth.stored = latest
        self._note("txn = db")

    async def overtaken_update(self, table: Table) -> None:
        rival, update = lone_calls.overtaken_update(self._draw, table, self._truth)
        async with self._transaction(pessimistic=True, isolation="SI") as txn:
            self._note("# The next call has the client in place of this transaction.")
            await self._compare(rival, self._db)
            await self._compare(update, txn)

    async def transaction(self, table: Table) -> None:
        draw = self._draw
        isolation = draw.choice(["serializable", "serializable", "SI", "RC"])
        async with self._transaction(pessimistic=draw.chance(0.4), isolation=isolation, cache=draw.chance(0.7)) as txn:
            for _ in range(draw.randint(1, 3)):
                await self._write_within(txn, table if draw.chance(0.8) else draw.table())
                for _ in range(draw.randint(0, 5)):
                    await self._compare(self._fruitful_read(table), txn)

    @contextlib.asynccontextmanager
    async def _transaction(self, **options: Any) -> AsyncIterator[AsyncTransaction]:
        self._note(f"txn = db.begin(**{options})")
        # Inside a transaction's own `with` block, the client would refuse the rival's write.
        txn = await self._db.begin(**options)
        try:
            yield txn
        except Exception:
            await txn.rollback()
            raise
        self._note("txn.commit(); txn = db")
        await txn.commit()

    async def _write_within(self, txn: AsyncTransaction, table: Table) -> None:
        draw, before = self._draw, self._truth.stored
        kind = draw.kind({writes.draw_write_in_transaction: 9, lone_calls.pages_with_writes: 1})
        call = kind(draw, table) if draw.chance(0.7) else self._write(table)
        if draw.chance(0.85):
            await self._compare(call, txn)
            return
        self._note("savepoint")
        with txn.savepoint() as savepoint:
            await self._compare(call, txn)
            await self._compare(self._fruitful_read(table), txn)
            savepoint.rollback()
        self._note("rollback to savepoint")
        self._truth.stored = before


def _exact_values(rows: list[dict[str, Any]]) -> set[tuple[str, str]]:
    """Return the fields and values of rows as texts, because `==` ignores classes, zones and trailing zeros."""
    texts = {(field, repr(value)) for row in rows for field, value in row.items()}
    # Keys have only one zero.
    return {(field, "0.0" if text == "-0.0" else text) for field, text in texts}
