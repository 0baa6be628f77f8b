"""The result of a batch writer is correct in spite of crashes, partitions, lost responses and wrong clocks."""

import contextlib
import dataclasses
import random
from typing import Any

import pytest

from pytikv.client.txn.batches import record_batches as batches
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.codec.tuples import encode
from pytikv.errors import IncompleteWrite, Outcome, TikvError
from pytikv.model import Table, UniqueViolation
from pytikv.model.batch import AsyncBatchWriter
from pytikv.testing.sim import SimRuntime
from tests.support.cases import each_value
from tests.support.model_simulation import Work, run

SEEDS = range(3)


@dataclasses.dataclass
class Thing:
    owner: int
    number: int
    tag: str
    round: int


things = Table("thing", Thing, key=("owner", "number"), unique=["tag"], index=["round"])


class Batches(Work):
    """Each client writes batches of its own rows, whose unique tags may collide with those of other clients.

    `may` has the possible values of each row: the last one that was certainly written, and later ones whose response
    was lost.
    """

    borders = tuple(encode(("thing", part)) for part in (0, "round", "tag"))

    def __init__(self, *, expect_new: bool, timeout: float | None = None) -> None:
        self.timeout = timeout
        self.may: dict[tuple[int, int], set[int | None]] = {}
        self.clients = 0
        self.expect_new = expect_new
        self.kinds: dict[str, int] = {"written": 0, "violations": 0, "not applied": 0, "undetermined": 0}

    async def client(self, db: AsyncTransactionClient, name: str, rt: SimRuntime, rng: random.Random) -> None:
        self.clients += 1
        owner = self.clients
        db = db.with_options(timeout=self.timeout)
        for turn in range(6):
            writer = AsyncBatchWriter(db, max_items=None, max_bytes=1 << 20, concurrency=3, expect_new=self.expect_new)
            wanted = await self._collect(writer, owner, turn, rng)
            before = {key: set(self.may.get(key, {None})) for key in wanted}
            for key, value in wanted.items():  # possible from now on, even if this client crashes
                self.may[key] = before[key] | {value}
            with contextlib.suppress(IncompleteWrite):
                await writer.flush()
            result = writer.result
            for key, value in wanted.items():
                self._note(key, value, before[key], result.errors.get(("thing", key)))
            assert result.written + len(result.errors) == len(wanted)

    async def _collect(
        self, writer: AsyncBatchWriter, owner: int, turn: int, rng: random.Random
    ) -> dict[tuple[int, int], int | None]:
        wanted: dict[tuple[int, int], int | None] = {}
        for number in rng.sample(range(200), 70):
            if rng.random() < 0.2:
                await writer.delete(things, (owner, number))
                wanted[owner, number] = None
            else:
                tag = f"shared {rng.randrange(60)}" if rng.random() < 0.03 else f"{owner}/{number}/{turn}"
                await writer.put(things, Thing(owner, number, tag, turn))
                wanted[owner, number] = turn
        return wanted

    def _note(self, key: Any, value: int | None, before: set[int | None], error: TikvError | None) -> None:
        if error is None:
            self.may[key] = {value}
            self.kinds["written"] += 1
        elif error.outcome is Outcome.NOT_APPLIED:
            self.may[key] = before
            self.kinds["violations" if isinstance(error, UniqueViolation) else "not applied"] += 1
        else:
            self.kinds["undetermined"] += 1

    async def finish(self, db: AsyncTransactionClient) -> None:
        found = {(row.owner, row.number): row.round async for row in things.select().iter(db.snapshot())}
        for key, values in self.may.items():
            assert found.get(key) in values, f"{key} is {found.get(key)}, and may be {values}"
        assert set(found) <= set(self.may)
        assert (await things.check(db)).is_sound


@pytest.mark.long
@each_value(pytest.mark.parametrize("seed", SEEDS), pytest.mark.parametrize("expect_new", [False, True]))
def test_the_result_tells_the_truth(seed: int, expect_new: bool) -> None:
    work = Batches(expect_new=expect_new)
    run(seed, work)
    assert work.kinds["written"] > 50, work.kinds


@pytest.mark.long
def test_the_result_of_a_writer_with_few_retries_tells_the_truth(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batches, "_LOST_COMMITS", 1)
    kinds: dict[str, int] = {}
    for seed in range(20):
        work = Batches(expect_new=False, timeout=0.1)
        run(seed, work, fault_every_seconds=0.3, break_chance=0.01)
        for kind, count in work.kinds.items():
            kinds[kind] = kinds.get(kind, 0) + count
        # Few seeds lose the response to a commit, and each change of the client's timing picks others.
        if seed >= 3 and min(kinds.values()) > 0:
            break
    assert min(kinds.values()) > 0, kinds
