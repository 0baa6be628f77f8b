"""The application of one seed, wherever it runs: its first rows, its clients, and the verdict."""

import annotationlib
import collections
import contextlib
import dataclasses
import tempfile
import warnings
import weakref
from collections.abc import Iterator, Mapping
from pathlib import Path
from unittest import mock

from pytikv import AsyncTransactionClient
from pytikv.codec.tuples import encode
from pytikv.model import Migrations
from pytikv.model.storage import registry
from tests.application import limits
from tests.application.client import CONFLICTS, Client, Runtime
from tests.application.interruptions import expecting
from tests.application.log_witness import LogWitness
from tests.application.program import NESTED_CLASSES, RECORD_CLASSES, PlainRow, Program, running_tables
from tests.application.repository import Repository
from tests.application.truth.database import time_at
from tests.application.truth.query import Query
from tests.application.truth.replay import Event, Replay
from tests.application.truth.schema import Table
from tests.application.witness import Witness
from tests.application.workload.changes import draw_releases
from tests.application.workload.draw import Draw, fields_of
from tests.application.workload.focus import APPLICATION, Focus
from tests.application.workload.jobs import builds, can_be_truncated, repair
from tests.application.workload.queries import only
from tests.application.workload.reads import all_of
from tests.application.workload.releases import Releases, View
from tests.application.workload.tables import (
    declaration,
    draw_schema,
    has_pauses,
    has_plain_tables,
    has_releases,
    stores_schemas,
    with_migrations,
)
from tests.application.workload.writes import delete, first_rows, put


@contextlib.contextmanager
def as_separate_processes() -> Iterator[None]:
    """Each program sees only its own tables, although it shares the process with all releases and earlier runs."""
    with mock.patch("pytikv.model.references.relations.declared_tables", running_tables):
        yield


@contextlib.contextmanager
def without_advice() -> Iterator[None]:
    with warnings.catch_warnings():
        # A generated query allows a scan only if it would be refused otherwise.
        warnings.filterwarnings("ignore", ".* may read all rows of the partial index", UserWarning)
        yield


def draw_class(draw: Draw) -> str:
    if draw.has("UNSET", 0):
        return "UnsetRow"
    if has_plain_tables(draw):
        return draw.choice(["PlainRow", "StructRow"])
    return draw.choice(NESTED_CLASSES if draw.has("nested records", 0.3) else (*RECORD_CLASSES, "ModelRow"))


def _draw_common_fields(draw: Draw) -> dict[str, str]:
    """Return the types of the fields that the classes of all releases have."""
    fields = annotationlib.get_annotations(PlainRow, format=annotationlib.Format.STRING)
    if draw.has("UNSET", 0):
        fields["hint"] = "int | msgspec.UnsetType | None = UNSET"
    # Without a dict and `Any`, a renamed field is replaced in the text of the JSON.
    if has_plain_tables(draw):
        fields |= {"meta": "nested.Position", "weight": "int | float | None"}
    return fields


class Application:
    def __init__(
        self, seed: int, prefix: bytes, expected_errors: tuple[type[Exception], ...], focus: Focus = APPLICATION
    ) -> None:
        draw = Draw(seed, "application", focus)
        self.focus = focus
        self.seed = seed
        self.schema = draw.schema = draw_schema(draw)
        self.clients = draw.choice(focus.clients)
        self.limits = limits.draw_limits(seed)
        self.counts: collections.Counter[str] = collections.Counter()
        self.history: list[Event] = []
        self._prefix = prefix
        self.log_witness = LogWitness(prefix + b"log/")
        self.expected_errors = expected_errors
        self._record_class = draw_class(draw)
        self._common_fields = _draw_common_fields(draw)
        self._builds = builds(draw)
        self._with_migrations = with_migrations(draw)
        self._work_left = focus.pieces_of_work
        self.releases = Releases()
        self.log: list[str] = []
        """What the operator has done."""
        if has_releases(draw):
            self.releases = draw_releases(draw, draw.choice(focus.releases))
        if self.releases.first_migrated:
            self.counts["seeds that begin without migrations"] = 1
        if has_releases(draw) or has_pauses(draw):
            self.limits |= limits.draw_lease(seed)

    def __str__(self) -> str:
        if self.releases:
            return "\n".join([f"limits: {self.limits}", str(self.repository), *self.log])
        return f"managed: {self._with_migrations}, limits: {self.limits}\n{self._declarations(with_new_indexes=True)}"

    def _declarations(self, *, with_new_indexes: bool) -> str:
        tables = [declaration(table, with_new_indexes=with_new_indexes) for table in self.schema.tables.values()]
        return "\n".join([f"Row = {self._record_class}", "c = columns(Row)", *tables])

    @contextlib.contextmanager
    def deployed(self) -> Iterator[None]:
        """Set the limits and declare the tables. Clients work only inside this block."""
        # msgspec's caches can keep an earlier run's tables alive, and other kinds of this seed use the same names.
        own_registry = mock.patch.object(registry, "_registered", weakref.WeakValueDictionary())
        with limits.applied(self.limits), own_registry, tempfile.TemporaryDirectory() as folder:
            self._folder = Path(folder)
            self.repository = Repository(self.releases, self._folder, self._prefix, self._common_fields, self.seed)
            self._program = self._old_program = Program(self._declarations(with_new_indexes=False), self._prefix)
            if self._builds:
                self._program = Program(self._declarations(with_new_indexes=True), self._prefix)
            self.witness = Witness(self.schema, [self._program.names[name] for name in self.schema.tables])
            with (
                self.witness.installed(),
                self.log_witness.installed(),
                as_separate_processes(),
                without_advice(),
                expecting(self.expected_errors),
            ):
                yield

    def client(self, name: str, db: AsyncTransactionClient, rt: Runtime, view: View | None = None) -> Client:
        draw = Draw(self.seed, name, self.focus)
        draw.guess = self.witness.guess
        draw.schema, draw.limits = self.schema, self.limits
        draw.now = lambda: time_at(self.witness.latest_ts)
        programs = self._program, self._old_program
        if view is not None:
            draw.schema, programs = view.schema, (self.repository.program(view),) * 2
        log = self.log_witness if draw.has("log", 0) and not self.releases else None
        return Client(name, db, draw, *programs, self.witness, rt, self.expected_errors, self.counts, log=log)

    def borders(self) -> list[bytes]:
        """Return keys between and inside the rows and the indexes of each table."""
        parts = [(0,), (0, 1), (0, 4), (1,), (2,), ("i0", 2), ("i1",), ("u0",), (3,), (6,)]
        of_tables = [encode((name, *part)) for name in self.schema.tables for part in parts]
        return [self._prefix + key for key in (*of_tables, b"pair 2", b"pair 3\0")]

    async def fill(self, client: Client, *, may_split: bool = True) -> None:
        """Write the first rows with the release that lacks the new indexes, and split some regions."""
        self.witness.latest_ts = await client.db.current_timestamp()
        if self.releases:
            client = self.client(client.name, client.db, client.rt, self.releases.whole_view(0))
        has_first_file = self._with_migrations and not self.releases.first_migrated
        is_adopted = has_first_file and client.draw.has("adoption", 0.25)
        if has_first_file and not is_adopted:
            await self._first_migration().apply(client.db)
        if self.releases.first_migrated and stores_schemas(client.draw):
            await self._store_first_schemas(client)
        old_client = dataclasses.replace(client, program=client.old_program)
        for call in first_rows(client.draw):
            await old_client.single(call)
        # A write that changes no row stores no schema, and that of a program with fewer checks would refuse the others.
        for table in client.draw.schema.tables.values() if self.releases.first_migrated else ():
            await client.short_write(table)
            await self.repository.program(self.releases.whole_view(0)).run(
                f"store_schema({table.name}, txn)", client.db
            )
        if is_adopted:
            await self._first_migration().apply(client.db, stopped=True)
        self._first_pairs = await self._pairs(client)
        if may_split and client.draw.has("regions", 0.6):
            await client.db.split(client.draw.some(self.borders(), 1, 4) + client.draw.some([*self._first_pairs], 0, 8))

    async def _store_first_schemas(self, client: Client) -> None:
        """Store each schema ahead of the script, which would store fewer rules, or race with a complete class."""
        draw, whole = Draw(self.seed, "first schemas"), self.releases.whole_view(0)
        # Calls through the same `Table` object would share one attempt.
        command = self.repository.program(dataclasses.replace(whole, program="command"))
        script = self.client("first script", client.db, client.rt, self.releases.view(0, "script"))

        async def write_soon(table: Table) -> None:
            await client.rt.sleep(draw.uniform(0, 0.02))
            await client.single(put(client.draw, table))

        for table in whole.schema.tables.values():
            store = command.run(f"store_schema({table.name}, txn)", client.db)
            if draw.chance(0.5):
                await client.rt.gather(store, write_soon(table))
            else:
                assert await store, f"store-schema has found a schema of the new table {table.name}"
            self.counts["first schemas of store-schema"] += 1
        for table in script.draw.schema.tables.values():
            await script.single(delete(script.draw, table))

    def _first_migration(self) -> Migrations:
        if self.releases:
            return self.repository.migrations(0)
        migrations = Migrations(self._folder)
        migrations.make([self._program.names[name] for name in self.schema.tables], "initial")
        return migrations

    async def work(self, client: Client) -> None:
        """Take pieces of work until none is left."""
        client.is_alone = self.clients == 1 and self.expected_errors == CONFLICTS
        while self._work_left > 0:
            self._work_left -= 1
            if self._builds and client.draw.chance(8 / self.focus.pieces_of_work):
                await client.job_beside_writes(job := self._builds.pop(), waits_for_leases=True)
                with client.surviving():
                    await client.audit(job.table)
            await client.work()
            # A build waits for seconds, and should meet writers afterwards.
            await client.rt.sleep(client.draw.expovariate(5 if self._program is not self._old_program else 100))

    async def read_everything(self, client: Client) -> None:
        await client.resolve_locks()
        await self.log_witness.read_everything(client.db)
        if self.releases:
            client = self.client(client.name, client.db, client.rt, self.releases.whole_view(-1))
        for table in client.draw.schema.tables.values():
            await client.audit(table)
            # `check` computes the entries as a write does, so it would share a fault of that code.
            for index in (index for index in table.indexes if not index.is_new):
                held = tuple(one for one in fields_of(table) if one in table.key_fields + index.fields + index.covering)
                await client.single(all_of(Query(table, order=table.key, using=index, form=only(held))))

    async def damage_and_repair(self, client: Client) -> None:
        """Take some index entries back to the time of the first rows. A repair must undo exactly that."""
        draw, table = client.draw, client.draw.table()
        if self.releases or not draw.has("repairs", 0.3) or table.options.keys() & {"keys", "expires"}:
            return
        right, first = self._entries(table, await self._pairs(client)), self._entries(table, self._first_pairs)
        async with client.db.begin() as txn:
            for key in draw.some(sorted(right | first), 1, 6):
                await (txn.put(key, first[key]) if key in first else txn.delete(key))
        job = repair(draw, table)
        await client.job(job)
        assert self._entries(table, await self._pairs(client)) == right, f"after {job.source}"
        self.counts["repairs"] += 1

    async def _pairs(self, client: Client) -> dict[bytes, bytes]:
        return {key: value async for key, value in client.db.snapshot().scan_prefix(self._prefix)}

    def _entries(self, table: Table, pairs: dict[bytes, bytes]) -> dict[bytes, bytes]:
        heads = tuple(self._prefix + encode((table.name, one.name)) for one in table.indexes if not one.is_new)
        return {key: value for key, value in pairs.items() if key.startswith(heads)}

    async def truncate_everything(self, client: Client) -> None:
        """Empty the tables, children first. Nothing of a table may remain, and its parents must not change."""
        if self.releases or not client.draw.has("truncation"):
            return
        left = list(self.schema.tables.values())
        while left and can_be_truncated(left[-1]):
            table = left.pop()
            expected = [*await self._rows_of(left, client), []]
            await self._program.run(f"{table.name}.truncate(txn, batch={client.draw.choice([1, 3, 256])})", client.db)
            assert await self._rows_of([*left, table], client) == expected, f"after the truncation of {table.name}"
            # No read and no check would show the values of groups that are left.
            groups = self._prefix + encode((table.name, 1))
            assert not any(
                b"note" in value for key, value in (await self._pairs(client)).items() if key.startswith(groups)
            )
            await self._program.run(f"check({table.name}, txn)", client.db)
            self.counts["truncations"] += 1

    async def _rows_of(self, tables: list[Table], client: Client) -> list[object]:
        return [await self._program.run(all_of(Query(table)).source, client.db) for table in tables]

    def judge(self, stored_commits: Mapping[int, int]) -> None:
        """Raise `Disagreement` if the history differs from the truth."""
        self.history = self.witness.history(stored_commits)
        self.counts["commits"] = sum(event.commit_ts is not None for event in self.history)
        Replay(self.schema).check(self.history)
        if entries := self.log_witness.judge(stored_commits):
            self.counts["log entries"] = entries
