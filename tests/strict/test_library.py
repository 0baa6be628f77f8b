"""The hazards that no common mistake shows, and the library's own work with a strict client."""

import asyncio
import subprocess
import sys
from dataclasses import dataclass
from typing import Any, Literal

import pytest

import pytikv
from pytikv import IncompleteWrite, backup
from pytikv.model import QueryWarning, RowError, SchemaError, Sequence, Table, UniqueViolation, apply
from pytikv.model.patterns import Counter, Lease
from tests.support.command_line import run, url  # noqa: F401 (fixtures)
from tests.support.places import place  # noqa: F401


@dataclass
class Part:
    id: int
    code: str = ""
    limit: int = 0
    kind: Literal["nut", "bolt"] = "nut"
    more: Any = None

    @property
    def size(self):
        return self.limit


parts = Table("strict_part", Part, key="id", index=["size"], unique=["code"])


@pytest.fixture
def db(new_place):
    with new_place().connect(strict=True) as client:
        yield client


@pytest.mark.parametrize(
    ("call", "said"),
    [
        (lambda db: list(parts.query(db, more="a", scan=True)), "compares the whole value"),
        (lambda db: list(parts.query(db, parts.c.size > 1)), "without a return type"),
        (lambda db: parts.count(db, kind="nutt", scan=True), "nutt"),
    ],
)
def test_a_doubtful_query_raises_where_others_warn(db, call, said):
    parts.put(db, Part(1, more=["a"]))
    with pytest.warns(QueryWarning, match=said):
        call(db.with_options(strict=False, isolation="SI"))
    with pytest.raises(RowError, match=said):
        call(db)


def test_only_a_write_that_an_unbuilt_unique_index_would_check_is_refused(db):
    Table("strict_late", Part, key="id").put_many(db, [Part(1, "a"), Part(2, "b")])
    late = Table("strict_late", Part, key="id", unique=["code"])
    late.update(db.with_options(strict=False, isolation="SI"), 2, limit=1)
    for write in (lambda: late.put(db, Part(3, "a")), lambda: late.update(db, 2, code="a")):
        with pytest.raises(SchemaError, match=r"nothing was written: .* run pytikv table apply"):
            write()
    with pytest.raises(IncompleteWrite, match="is not built"), db.batch() as writer:
        writer.put(late, Part(3, "a"))
    assert late.update(db, 1, limit=2).limit == 2
    assert late.delete(db, 2)

    apply(db, [late])
    with pytest.raises(UniqueViolation):
        late.put(db, Part(3, "a"))


def test_a_write_beside_a_transaction_can_be_asked_for(db, new_place):
    with new_place().connect(strict=True) as other_store, db.begin():
        db.run(parts.put, Part(1))
        parts.put(other_store, Part(1))
    parts.put(db, Part(2, "b"))
    assert parts.select().count(db) == 2


def test_a_task_that_a_transaction_starts_may_write_with_the_client(new_place):
    async def background(db, done):
        try:
            await parts.put(db, Part(1))
        finally:
            done.set()

    async def main(store):
        async with pytikv.AsyncTransactionClient.connect(store.url, **store.options, strict=True) as db, db.begin():
            done = asyncio.Event()
            task = asyncio.create_task(background(db, done))
            with pytest.warns(RuntimeWarning, match="a rollback will not undo it"):
                await done.wait()
            await task
            with pytest.raises(pytikv.InvalidArgument, match="inside a transaction"):
                await parts.put(db, Part(2, "b"))

    asyncio.run(main(new_place()))


@pytest.mark.long(after=1, on_tikv=True)
def test_patterns_and_jobs_work(place):  # noqa: F811
    with place.connect(strict=True) as db:
        lease, counter, sequence = Lease("job", ttl_s=600), Counter("hits"), Sequence("numbers")
        assert lease.acquire(db)
        with db.begin() as txn:
            lease.guard(txn)
            lease.renew(db)
            counter.add(txn, 2)
            # The same counter could choose the key that the transaction has written.
            Counter("visits").add_now(db)
            parts.put_many(txn, [Part(sequence.next(db), str(number)) for number in range(5)])
        lease.release(db)
        assert (counter.value(db), Counter("visits").value(db)) == (2, 1)

        assert parts.select().backfill(db, lambda part: {"limit": 7}).changed == 5
        assert parts.update_where(db, {"limit": 8}, parts.c.code == "0").changed == 1
        assert parts.delete_where(db, code="1").changed == 1
        parts.migrate(db)
        parts.build_index(db, "size")
        assert not parts.check(db, repair=True).problems
        parts.truncate(db)
        assert parts.select().count(db) == 0

        db.run(lambda txn: txn.put(b"z", b"v"))
        db.delete_range(b"z", b"zz")
        assert db.snapshot().get(b"z") is None


def test_raw_calls_work(place):  # noqa: F811
    with place.connect_raw(strict=True) as kv:
        assert [kv.increment(b"n"), kv.increment(b"n", 2)] == [1, 3]
        assert kv.compare_and_swap(b"n", b"3", b"4").swapped
        with kv.batch() as writer:
            writer.put(b"a", b"1")
            writer.delete(b"n")
        kv.batch_put({b"b": b"2", b"c": b"3"})
        kv.delete_range(b"b", b"c")
        assert list(kv.scan()) == [(b"a", b"1"), (b"c", b"3")]


@pytest.mark.long(on_tikv=True)
def test_a_backup_is_made_and_restored(new_place, tmp_path):
    source, target = new_place("served v2"), new_place("served v2")
    with source.connect(strict=True) as db, source.connect_raw(strict=True) as kv:
        parts.put(db, Part(1))
        kv.put(b"k", b"v")
    backup.backup(source.url + "?strict=true", tmp_path / "backup")
    backup.restore(tmp_path / "backup", target.url + "?strict=true")
    with target.connect(strict=True) as db, target.connect_raw(strict=True) as kv:
        assert (parts.by(db, code=""), kv.get(b"k")) == (Part(1), b"v")


@pytest.mark.long
def test_the_command_line_follows_the_url(run, url, tmp_path):  # noqa: F811
    strict = {"PYTIKV_URL": url + "?strict=true", "PYTIKV_TABLES": __name__}
    path = tmp_path / "parts.csv"
    path.write_text("id,code,colour\n1,a,red\n")
    refused = run("table", "load", "strict_part", str(path), env=strict)
    assert refused.code
    assert "add --drop-column for each of 'colour'" in refused.err
    assert run("table", "load", "strict_part", str(path), "--drop-column", "colour", env=strict).code == 0
    field = run(
        "table", "load", "strict_part", str(path), "--drop-column", "colour", "--drop-column", "code", env=strict
    )
    assert "pass --defer-field" in field.err
    assert "cannot defer 'id'" in run("table", "load", "strict_part", str(path), "--defer-field", "id", env=strict).err
    # The table has a field with the name of an option of queries.
    assert run("table", "query", "strict_part", "id=1", "--json", env=strict).json()["code"] == "a"
    assert run("txn", "get", "k", "put", "k", "v", env=strict).err.count("committed") == 1
    assert "implied by strict" in run("config", "show", "--json", env=strict).out


PROJECT = """
import asyncio

def test_clients(tikv, tikv_db, async_tikv, async_tikv_db):
    async def configs():
        async with async_tikv as kv, async_tikv_db as db:
            return kv.config, db.config

    assert all(config.strict for config in (tikv.config, tikv_db.config, *asyncio.run(configs())))
"""


@pytest.mark.long
@pytest.mark.process
def test_the_fixtures_have_a_setting(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\npytikv_strict = true\n")
    (tmp_path / "test_project.py").write_text(PROJECT)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "error"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert "1 passed" in done.stdout, done.stdout + done.stderr
