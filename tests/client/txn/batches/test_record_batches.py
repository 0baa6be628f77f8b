"""Which transactions a batch writer for records runs. `tests/model/transfer/test_batches.py` tests what they write."""

import contextlib
import dataclasses

import pytest

import pytikv
from pytikv.client.txn.batches import record_batches
from pytikv.client.txn.batches.record_batches import AsyncBatchWriter, BatchWriter
from pytikv.client.txn.writes.coordinator import CommitCoordinator
from pytikv.model import Table
from tests.support.table_parts import writer_of


@dataclasses.dataclass
class Member:
    id: int
    email: str


members = Table("batch-member", Member, key="id", unique=["email"])


@pytest.fixture
def steps(monkeypatch):
    """Lists the transactions of batches: "i" inserts without reading, and "a" applies records to what it has read."""
    made = []

    def listed(letter, work):
        return lambda *arguments: made.append(letter) or work(*arguments)

    monkeypatch.setattr(record_batches, "_insert", listed("i", record_batches._insert))
    monkeypatch.setattr(record_batches, "_apply", listed("a", record_batches._apply))
    return made


@pytest.mark.parametrize(("expect_new", "expected"), [(False, "i ia a a a"), (True, "i ia ia ia a")])
def test_a_writer_learns_that_rows_exist(db, steps, expect_new, expected):
    core = AsyncBatchWriter(db._core, max_items=1, max_bytes=1 << 20, concurrency=1, expect_new=expect_new)
    with BatchWriter(core, db._rt) as writer:
        for letters in expected.split():
            steps.clear()
            writer.put(members, Member(1, "a"))
            assert "".join(steps) == letters


def test_a_refused_record_is_found_by_halving_and_not_tried_again(db, steps):
    members.put(db, Member(9, "d"))
    with pytest.raises(pytikv.IncompleteWrite), db.batch() as writer:  # noqa: PT012
        writer.delete(members, 0)
        for number, email in enumerate("bcd", 1):
            writer.put(members, Member(number, email))
    assert (writer.result.written, list(writer.result.errors)) == (3, [("batch-member", 3)])
    # All four records, both halves, and both records of the second half.
    assert "".join(steps) == "ia" + "aa" + "aa"


@pytest.mark.parametrize(("lost", "written"), [(4, 2), (5, 0)])
def test_lost_commits_are_repeated_a_few_times(db, monkeypatch, lost, written):
    members.put(db, Member(9, "z"))
    errors, commit = [pytikv.CommitUndetermined("lost") for _ in range(lost)], CommitCoordinator.commit

    async def lose(*arguments):
        if errors:
            raise errors.pop()
        await commit(*arguments)

    monkeypatch.setattr(CommitCoordinator, "commit", lose)
    with contextlib.nullcontext() if written else pytest.raises(pytikv.IncompleteWrite), db.batch() as writer:
        writer.put(members, Member(1, "a"))
        writer.put(members, Member(2, "b"))
    assert not errors
    assert (writer.result.written, len(writer.result.errors)) == (written, 2 - written)


@pytest.mark.parametrize(("spare", "written"), [(0, [0, 2, 2, 4]), (1, [0, 0, 3, 3])])
def test_a_batch_is_written_when_it_has_exactly_its_bytes(db, spare, written):
    size = writer_of(members).delete_operation(1).size
    with db.batch(max_bytes=2 * size + spare) as writer:
        for key, count in enumerate(written, 1):
            writer.delete(members, key)
            assert writer.result.written == count
