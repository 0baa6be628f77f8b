"""The kind `queries`: tiny tables in memory, one client, and hundreds of compared queries a second.

It has no network and no faults. Time is virtual, so rows expire and indexes are built without a wait.
"""

import dataclasses
import datetime
import json
import random
import tempfile
import traceback
from collections.abc import Awaitable, Callable, Iterator
from typing import Any
from unittest import mock

from pytikv import AsyncTransactionClient
from pytikv.model import Migrations
from pytikv.model.queries.running.plan_race import RaceHistory
from pytikv.testing.sim import World
from tests.application import limits
from tests.application.application import as_separate_processes, draw_class, without_advice
from tests.application.program import Program
from tests.application.query_session import Session
from tests.application.runs import cpu_limit
from tests.application.truth.replay import Disagreement
from tests.application.truth.schema import CHECKS, INDEX_CONDITIONS
from tests.application.workload.close_values import CloseDraw
from tests.application.workload.focus import Focus
from tests.application.workload.query_tables import draw_query_schema, field_declarations
from tests.application.workload.tables import declaration, with_migrations
from tests.simulation.simulated import Outcome, SimulationOptions, play_out

_FOCUS = Focus(
    shares={"UNSET": 0.15, "few codes": 0.3, "text keys": 0.13, "field behind the order": 0.25, "releases": 0},
    # A drawn check could refuse the first of its two records, which the truth does not see.
    weights={"store_twice": 0},
)
_PIECES_OF_WORK = 300
_DELAYS_BYTES = (0, 2000, 20_000, 10**6, 2 * 10**6)
_MOST_PAGES = 200
_SHOWN_FRAMES = 6
_LIMITED = (
    "model.queries",
    "model.records",
    "model.references",
    "model.rows",
    "model.storage",
    "client.txn.reads",
    "client.txn.serializable",
    "client.txn.state",
)
_IMPORTS = """
from uuid import UUID
from tests.application.query_runs import arrow_rows, changed_by, every_page
from tests.application.workload.close_values import Color
"""


async def every_page(page: Callable[[Any, str | None], Awaitable[Any]], txn: Any, size: int) -> list[Any]:
    """Join the pages. All but the last must be full, and only the first may be empty."""
    results, cursor = [], None
    for _ in range(_MOST_PAGES):
        rows, cursor = await page(txn, cursor)
        least = min(len(results), 1) if cursor is None else size
        if not least <= len(rows) <= size:
            raise Disagreement(f"after {len(results)} rows, a page has {len(rows)} instead of {least} to {size}")
        results += rows
        if cursor is None:
            return results
    raise Disagreement("the pages have no end")


async def arrow_rows(stream: Any) -> list[Any]:
    return (await stream.read_all()).to_pylist()


async def changed_by(job: Awaitable[Any]) -> int:
    return (await job).changed


@dataclasses.dataclass(frozen=True, slots=True)
class QueriesOutcome(Outcome):
    failure: str
    history: list[tuple[str, Any]]
    figures: dict[str, int]

    def counts(self) -> dict[str, int]:
        return self.figures

    def history_lines(self) -> Iterator[str]:
        return (json.dumps([source, repr(answer)]) for source, answer in self.history)

    def describe(self) -> str:
        return self.failure or Outcome.describe(self)


def run_queries(seed: int) -> QueriesOutcome:
    """Run one seed. Its failure is in the outcome."""
    with mock.patch.dict(INDEX_CONDITIONS), mock.patch.dict(CHECKS):
        run, world = _Run(seed), World(seed)
        with limits.applied(run.draw.limits), as_separate_processes(), without_advice(), cpu_limit():
            error = run.play(world)
        failure = "\n".join(run.describe(error)) if error else ""
    history, counts = (run.session.history, dict(run.session.counts)) if run.session else ([], {})
    return QueriesOutcome(
        seed, SimulationOptions(clients=1), world.digest, world.now, {}, error, failure, history, counts
    )


class _Run:
    def __init__(self, seed: int) -> None:
        draw = self.draw = CloseDraw(seed, "queries", _FOCUS)
        draw.limits = {name: value for name, value in limits.draw_limits(seed).items() if name.startswith(_LIMITED)}
        draw.now = lambda: datetime.datetime.fromtimestamp(0, datetime.UTC)
        self.session: Session | None = None
        self._seed = seed
        self._tables = list(draw_query_schema(draw).tables.values())
        self._record_class = draw_class(draw)
        self._with_migrations = with_migrations(draw) and draw.chance(0.6)

    def play(self, world: World) -> BaseException | None:
        if not self.draw.has("slow paths", 0.75):
            return play_out(world, self._main(world), [])
        # In a tiny table the first path or a scan would win most trials, and hide the faults of the other paths.
        rng = random.Random(self._seed)
        with mock.patch.object(RaceHistory, "_delays", lambda _, places: rng.choices(_DELAYS_BYTES, k=len(places))):
            return play_out(world, self._main(world), [])

    async def _main(self, world: World) -> None:
        rt = world.process("main")
        rt.blocking_max_s = 0
        async with await AsyncTransactionClient._open(rt, "embedded://:memory:", {}) as db:
            session = self.session = Session(self.draw, self._program(with_new_indexes=False), db, rt)
            if self._with_migrations:
                await self._migrate(session.program, db)
            await session.fill()
            if any(index.is_new for table in self._tables for index in table.indexes):
                session.program = self._program(with_new_indexes=True)
            for _ in range(_PIECES_OF_WORK):
                await session.work()
            await session.finish()

    async def _migrate(self, program: Program, db: AsyncTransactionClient) -> None:
        with tempfile.TemporaryDirectory() as folder:
            migrations = Migrations(folder)
            migrations.make([program.names[table.name] for table in self._tables], "initial")
            await migrations.apply(db)

    def _program(self, *, with_new_indexes: bool) -> Program:
        source = "\n".join([_IMPORTS, *self._declarations(with_new_indexes=with_new_indexes)])
        return Program(source, b"queries%d/" % self._seed, {field: field for field in self._tables[0].extra_fields})

    def _declarations(self, *, with_new_indexes: bool) -> Iterator[str]:
        yield f"Row = {self._record_class}"
        options = ", kw_only=True" if self._record_class == "UnsetRow" else ""
        yield f"class Row(Row{options}): {'; '.join(field_declarations(self._tables[0]))}"
        yield "if dataclasses.is_dataclass(Row): Row = dataclasses.dataclass(Row)"
        yield "c = columns(Row)"
        yield from (declaration(table, with_new_indexes=with_new_indexes) for table in self._tables)

    def describe(self, error: BaseException) -> Iterator[str]:
        yield f"seed {self._seed}, managed: {self._with_migrations}, limits: {self.draw.limits}"
        yield from self._declarations(with_new_indexes=True)
        yield from self.session.last_piece() if self.session else ()
        if isinstance(error, Disagreement):
            yield str(error)
        else:
            yield "".join(traceback.format_exception(error, limit=-_SHOWN_FRAMES, chain=False))
