"""Indexes are built, checked and repaired, and rows swept, while others write, and servers and clients crash."""

import contextlib
import dataclasses
import datetime
import functools
import itertools
import random
from typing import Any

import pytest

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.options import ReadOptions
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import encode
from pytikv.errors import TikvError
from pytikv.model import Desc, Index, Table, UniqueViolation
from pytikv.model.rows.expiry import time_of
from pytikv.model.storage import walk
from pytikv.model.upkeep.maintenance import CheckReport
from pytikv.testing.sim import SimRuntime
from pytikv.types import Timestamp
from tests.support.expiry import Login
from tests.support.model_simulation import Work, run
from tests.support.seed_order import starting_at
from tests.support.table_parts import encoded_key_of, layout_of

IDS = range(16)
EMAILS = [None, *"abcdefghij"]


@dataclasses.dataclass
class Person:
    id: int
    email: str | None
    age: int
    tags: list[str]


_prefixes = itertools.count()


def new_place() -> tuple[bytes, tuple[bytes, ...]]:
    """Return a prefix for a table `person`, and region borders inside it."""
    prefix = b"%04d" % next(_prefixes)
    middles = [("person",), ("person", 0, 3), ("person", 0, 9), ("person", "age"), ("person", "email"), ("person", "t")]
    return prefix, tuple(prefix + encode(middle) for middle in middles)


def drawn(rng: random.Random, key: int) -> Person:
    return Person(key, rng.choice(EMAILS), rng.randrange(4), rng.sample("xyz", rng.randrange(3)))


class Building(Work):
    """A table whose rows are older than its indexes. One index is unique. The first client builds them."""

    jobs = 1

    def __init__(self) -> None:
        self.prefix, self.borders = new_place()
        self.progress = 0
        self.builds: dict[str, int] = {"email": 0, "age": 0, "tags": 0}
        self.violations = 0
        self.people: Table[Person]
        self.writer = self.declared(is_unique=False)

    async def prepare(self, db: AsyncTransactionClient) -> None:
        # The first use of each declaration takes several requests, and the network of some seeds is slow.
        db = db.with_options(timeout=60)
        await self.write_plainly(db, IDS[:12])
        newer = self.declared(is_unique=False)
        async with db.begin() as txn:
            for key in IDS[:8]:
                await newer.put(txn, dataclasses.replace(drawn(random.Random(-key), key), email=EMAILS[key + 1]))
        del newer
        await self.write_plainly(db, IDS[4:10])  # a program of the earlier release is still running
        self.people = self.declared()

    async def write_plainly(self, db: AsyncTransactionClient, keys: range) -> None:
        plain = Table("person", Person, key="id", prefix=self.prefix)
        async with db.begin() as txn:
            for key in keys:
                await plain.put(txn, drawn(random.Random(key + len(keys)), key))

    def declared(self, *, is_unique: bool = True) -> Table[Person]:
        """Until the unique index is built, only a release that does not declare it can write its values."""
        return Table(
            "person",
            Person,
            key="id",
            prefix=self.prefix,
            unique=[Index("email", covering=("age",))] if is_unique else [],
            index=["age", Index("tags", each="tags")],
        )

    async def client(self, db: AsyncTransactionClient, name: str, rt: SimRuntime, rng: random.Random) -> None:
        if name == "client-0":
            await self.build_all(db, rt)
            # In most runs, the other clients have finished by now. A ready index must be written too.
            with contextlib.suppress(TikvError):
                await db.run(self.people.put, drawn(rng, rng.choice(IDS)))
        else:
            for _ in range(30):
                with contextlib.suppress(TikvError):
                    await db.run(self.change, rng.random(), pessimistic=rng.random() < 0.5)
                # A build first waits for leases. The writes must last until it scans.
                await rt.sleep(rng.random() * (0.1 if self.progress else 0.6))

    async def change(self, txn: AsyncTransaction, seed: float) -> None:
        rng = random.Random(seed)
        key, way = rng.choice(IDS), rng.randrange(5)
        people = self.people if self.builds["email"] else self.writer
        if way == 0:
            await people.delete(txn, key)
        elif way == 1:
            await people.update(txn, key, email=rng.choice(EMAILS), age=rng.randrange(4))
        elif way == 2:
            await people.update(txn, key, tags=["x", "new"])
        elif way == 3:
            await people.put_many(txn, [drawn(rng, key), drawn(rng, rng.choice(IDS))])
        else:
            await people.put(txn, drawn(rng, key))

    async def build_all(self, db: AsyncTransactionClient, rt: SimRuntime) -> None:
        for name in self.builds:
            while True:
                try:
                    await self.people.build_index(db, name, batch=3, jobs=self.jobs, on_progress=self.saw)
                    break
                except UniqueViolation as violation:
                    self.violations += 1
                    with contextlib.suppress(TikvError):
                        await db.run(self.mend, violation.value[0], pessimistic=True)
                except TikvError as error:
                    # If the build of another client fails, it takes the index out of use.
                    if not error.retryable and "another process changed it" not in str(error):
                        raise
                    await rt.sleep(0.05)
            self.builds[name] += 1

    def saw(self, progress: Any) -> None:
        self.progress += 1

    async def mend(self, txn: AsyncTransaction, email: str) -> None:
        """Keep a value in only one of the rows that have it."""
        rows = [row async for row in self.people.select(lambda row: row.email == email).allow_scan().iter(txn)]
        for row in rows[1:]:
            locked = await self.people.get_for_update(txn, row.id)
            if locked is not None and locked.email == email:
                await self.writer.update(txn, row.id, email=None)

    async def finish(self, db: AsyncTransactionClient) -> None:
        assert await self.people.index_states(db) == dict.fromkeys(self.builds, "ready")
        report = await self.people.check(db)
        assert report.problems == []
        assert report.is_sound
        snapshot = db.snapshot()
        rows = [row async for row in self.people.select().iter(snapshot)]
        emails = [row.email for row in rows if row.email is not None]
        assert len(set(emails)) == len(emails)
        assert report.entries == 2 * len(rows) + sum(len(set(row.tags)) for row in rows)
        for row in rows:
            if row.email is not None:
                assert await self.people.by(snapshot, email=row.email) == row
        self.achieved = self.progress + self.violations


class Rebuilding(Building):
    """The indexes were declared otherwise, and dropped. Two clients build them again, each with several jobs."""

    jobs = 3

    async def prepare(self, db: AsyncTransactionClient) -> None:
        db = db.with_options(timeout=60)
        indexes: list[Any] = ["email", Index(Desc("age"), name="age"), Index("tags", each="tags", covering=["age"])]
        older = Table("person", Person, key="id", prefix=self.prefix, index=indexes)
        async with db.begin() as txn:
            await older.put_many(txn, [drawn(random.Random(key), key) for key in IDS[:12]])
        assert set((await older.index_states(db)).values()) == {"ready"}
        del older
        for name in self.builds:
            await Table("person", Person, key="id", prefix=self.prefix).drop_index(db, name)
        self.people = self.declared()

    async def client(self, db: AsyncTransactionClient, name: str, rt: SimRuntime, rng: random.Random) -> None:
        await super().client(db, "client-0" if name == "client-1" else name, rt, rng)


class Repairing(Work):
    """An index with damaged entries is repaired while other clients write."""

    def __init__(self) -> None:
        prefix, self.borders = new_place()
        indexes: list[Any] = ["age", Index("tags", each="tags")]
        self.people = Table("person", Person, key="id", unique=["email"], index=indexes, prefix=prefix)
        self.reports: list[CheckReport] = []

    async def prepare(self, db: AsyncTransactionClient) -> None:
        db, layout = db.with_options(timeout=60), layout_of(self.people)
        async with db.begin() as txn:
            rows = [Person(key, EMAILS[key] if key < 8 else None, key % 4, ["x"]) for key in IDS]
            await self.people.put_many(txn, rows)
        async with db.begin() as txn:
            for row in rows:
                encoded = encoded_key_of(self.people, row)
                entries = {one.index_name: one for one in layout.entries(row, encoded, (row.id,))}
                await txn.delete(entries["age" if row.id % 3 else "tags"].key)
                if row.id % 4 == 1 and "email" in entries:  # without this entry, another row could get the value
                    await txn.put(entries["email"].key, b"\x01" + encode([(999,)]))
                stale = dataclasses.replace(row, age=77, tags=["gone"], email=f"old{row.id}")
                for entry in layout.entries(stale, encoded, (row.id,))[row.id % 2 :]:
                    await txn.put(entry.key, entry.value)

    async def client(self, db: AsyncTransactionClient, name: str, rt: SimRuntime, rng: random.Random) -> None:
        for _ in range(10):
            with contextlib.suppress(TikvError):
                if name in ("client-0", "client-1"):
                    self.reports.append(await self.people.check(db, repair=True, batch=rng.randint(1, 20)))
                else:
                    await db.run(self.change, rng.random(), pessimistic=rng.random() < 0.5)
            await rt.sleep(rng.random() * 0.1)

    async def change(self, txn: AsyncTransaction, seed: float) -> None:
        rng = random.Random(seed)
        key = rng.choice(IDS)
        if rng.random() < 0.3:
            await self.people.delete(txn, key)
        else:
            await self.people.put(txn, drawn(rng, key))

    async def finish(self, db: AsyncTransactionClient) -> None:
        last = await self.people.check(db, repair=True)
        assert last.is_sound, last
        report = await self.people.check(db)
        assert report.problems == []
        self.achieved = sum(report.repaired for report in self.reports)


class Sweeping(Work):
    """Sweeps run beside writers, some without `expires`, that make rows permanent and take expired rows' tokens."""

    def __init__(self) -> None:
        prefix, self.borders = new_place()
        self.older = Table("person", Login, key="id", unique=["token"], prefix=prefix)
        self.newer = Table("person", Login, key="id", unique=["token"], expires="until", prefix=prefix)
        self.permanent: set[int] = set()

    async def prepare(self, db: AsyncTransactionClient) -> None:
        for key in IDS:
            await db.with_options(timeout=60).run(self.log_in, key, str(key), key / 20)

    async def log_in(self, txn: AsyncTransaction, key: int, token: str, life_s: float) -> None:
        await self.newer.insert(txn, Login(key, token, await time_of(txn) + datetime.timedelta(seconds=life_s)))

    async def client(self, db: AsyncTransactionClient, name: str, rt: SimRuntime, rng: random.Random) -> None:
        for _ in range(10):
            key, draw, pessimistic = rng.choice(IDS), rng.random(), rng.random() < 0.5
            with contextlib.suppress(TikvError):
                if draw < 0.4:
                    self.achieved += (await self.newer.sweep(db, batch=3)).changed
                elif draw < 0.6:
                    keep = functools.partial(rng.choice([self.older, self.newer]).update, key=key, until=None)
                    if await db.run(keep, pessimistic=pessimistic):
                        self.permanent.add(key)
                else:
                    await db.run(self.log_in, key, str(rng.choice(IDS)), rng.uniform(-1, 0.3), pessimistic=pessimistic)
            await rt.sleep(rng.random() * 0.2)

    async def finish(self, db: AsyncTransactionClient) -> None:
        await db._backend.rt.sleep(1)
        self.achieved += (await self.newer.sweep(db, full=True)).changed
        layout = layout_of(self.newer)
        stored = {layout.key_of_row(key)[0] async for key, _ in db.snapshot().scan(*layout.ranges(None)[0])}
        assert self.permanent <= stored
        assert None not in await self.newer.get_many(db.snapshot(), stored)
        assert (await self.newer.check(db)).problems == []


@pytest.mark.long
@pytest.mark.parametrize("work", [Building, Rebuilding, Repairing, Sweeping])
def test_nothing_is_lost_under_faults(work: type[Work]) -> None:
    achieved = 0
    # A run of sweeps achieves less than the others.
    for seed in range(5 if work is Sweeping else 2):
        done = work()
        run(seed, done, clients=4)
        achieved += done.achieved
    assert achieved > 20


# --- planted mistakes ---


def builder_that_reads_the_past(patch: pytest.MonkeyPatch) -> None:
    honest = walk.read_batch

    async def read(txn: Any, spans: Any, after: Any, limit: int) -> Any:
        if isinstance(txn, AsyncTransaction):
            before = Timestamp.compose(txn.start_ts.physical_ms - 500)
            return await honest(AsyncSnapshot(txn._backend, before, ReadOptions()), spans, after, limit)
        return await honest(txn, spans, after, limit)

    patch.setattr(walk, "read_batch", read)


def writers_that_take_others_entries(patch: pytest.MonkeyPatch) -> None:
    from pytikv.model.rows.indexes import UnsettledValues
    from pytikv.model.upkeep.builds import Build

    async def ignore(self: Any, planned: Any) -> None:
        pass

    patch.setattr(UnsettledValues, "applies_to", lambda self, write_plan: False)
    # A build that starts over would restore the entries.
    patch.setattr(Build, "_withdraw", ignore)


def writers_that_do_not_keep_the_index(patch: pytest.MonkeyPatch) -> None:
    from pytikv.model.binding.encoders import IndirectEncoder
    from pytikv.model.rows.new_rows import Encoder

    def without_email(honest: Any) -> Any:
        def encode_row(*args: Any) -> Any:
            made = honest(*args)
            left_out = {entry.key for entry in made.entries if entry.index_name == "email"}
            made.puts = {key: value for key, value in made.puts.items() if key not in left_out}
            return made

        return encode_row

    patch.setattr(Encoder, "new_row", without_email(Encoder.new_row))
    # This encoder computes the entries while the table has an unbuilt index.
    patch.setattr(IndirectEncoder, "with_entries", without_email(IndirectEncoder.with_entries))


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.parametrize(
    ("plant", "first_seed"),
    [(builder_that_reads_the_past, 5), (writers_that_take_others_entries, 7), (writers_that_do_not_keep_the_index, 3)],
)
def test_a_planted_mistake_is_found(plant: Any, first_seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)

    def run_all() -> None:
        for seed in starting_at(first_seed, 60):
            run(seed, Building(), clients=4)

    with pytest.raises(AssertionError):
        run_all()
