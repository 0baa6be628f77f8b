"""The options of transactions that a client can have as defaults, and the transactions to which they apply."""

import dataclasses

import pytest

import pytikv
from pytikv import ConfigError, TransactionTooLarge, backup
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model import Sequence, Table
from pytikv.model.patterns import GroupCommit, Lease
from tests.support.round_trips import simulate, trips_of

pytestmark = pytest.mark.python_version

MEMORY = "embedded://:memory:"
TINY = {"causal": True, "max_entry_bytes": 1, "max_txn_bytes": 1}


@dataclasses.dataclass
class Page:
    id: int
    text: str
    views: int = 0


pages = Table("defaults_page", Page, key="id")


def in_a_block(db, text):
    with db.begin() as txn:
        txn.put(b"k", text.encode())


def in_a_batch(db, text):
    with db.batch() as writer:
        writer.put(pages, Page(1, text))


WRITES = {
    "begin": in_a_block,
    "run": lambda db, text: db.run(lambda txn: txn.put(b"k", text.encode())),
    "run with options": lambda db, text: db.run(lambda txn: txn.put(b"k", text.encode()), pessimistic=True),
    "put": lambda db, text: db.put(b"k", text.encode()),
    "table": lambda db, text: pages.put(db, Page(1, text)),
    "many rows": lambda db, text: pages.put_many(db, [Page(1, text), Page(2, "")]),
    "group commit": lambda db, text: GroupCommit(db).run(pages.put, Page(1, text)),
    "batch": in_a_batch,
}


@pytest.mark.parametrize("option", ["max_entry_bytes", "max_txn_bytes"])
@pytest.mark.parametrize("write", WRITES)
def test_a_limit_applies_to_each_write_of_the_application(write, option):
    with pytikv.connect(f"{MEMORY}?{option}=500") as db:
        WRITES[write](db, "x" * 100)
        with pytest.raises(pytikv.IncompleteWrite if write == "batch" else TransactionTooLarge, match=f"{option}=500"):
            WRITES[write](db, "x" * 600)
        WRITES[write](db.with_options(**{option: 1000}), "x" * 600)


def test_the_option_of_a_transaction_wins():
    with pytikv.connect(MEMORY, **TINY) as db:
        db.run(lambda txn: txn.put(b"k", b"value"), max_entry_bytes=6, max_txn_bytes=6)
        assert db.get(b"k") == b"value"


@pytest.mark.long
def test_a_higher_limit_lets_calls_and_jobs_write_a_large_row():
    large = Page(1, "x" * 7_000_000)
    advice = r"max_entry_bytes.*'Store large values'.*connect"
    with pytikv.connect(MEMORY) as db, pytest.raises(TransactionTooLarge, match=advice):
        pages.put(db, large)
    with pytikv.connect(MEMORY, max_entry_bytes=8 << 20) as db:
        pages.put(db, large)
        pages.select().backfill(db, lambda page: {"views": 1})
        assert pages.get(db, 1).views == 1


@pytest.mark.parametrize(("default", "given", "trips"), [(False, {}, 3), (True, {}, 2), (True, {"causal": False}, 3)])
def test_causal_saves_a_round_trip(default, given, trips):
    async def work(db, rt):
        await db.put(b"k", b"old")
        return await trips_of(rt, db.run(lambda txn: txn.put(b"k", b"new"), **given))

    assert simulate(work, causal=default) == trips


def test_shared_commits_have_the_defaults_and_divide_at_the_limit():
    async def write(txn, number):
        await txn.put(b"%02d" % number, bytes(98))
        return txn

    async def work(db, rt):
        group = GroupCommit(db)
        used = await rt.gather(*(group.run(write, number) for number in range(12)))
        assert {(txn._options.causal, txn._options.isolation) for txn in used} == {(True, "serializable")}
        commits = [txn.id for txn in used]
        assert max(map(commits.count, commits)) == 3
        return len([pair async for pair in db.snapshot().scan()])

    assert simulate(work, causal=True, max_txn_bytes=300, isolation="SI") == 12


@pytest.fixture
def committed(monkeypatch) -> list[TxnOptions]:
    """The options of the transactions that commit writes."""
    found, commit = [], AsyncTransaction.commit

    def noting(txn):
        if len(txn._buffer):
            found.append(txn._options)
        return commit(txn)

    monkeypatch.setattr(AsyncTransaction, "commit", noting)
    return found


def own_work(url, folder, **defaults):
    indexed = Table("defaults_page", Page, key="id", index=["views"])
    with pytikv.connect(url, **defaults) as db:
        pages.put_many(db.with_options(max_entry_bytes=1000, max_txn_bytes=1000), [Page(1, "a"), Page(2, "b")])
        Sequence("ids").next(db)
        lease = Lease("leader")
        assert lease.acquire(db)
        lease.release(db)
        indexed.build_index(db, "views")
        indexed.select().backfill(db, lambda page: {"views": 5}, name="views")
        assert indexed.check(db).is_sound
        backup.backup(db, folder)
        indexed.truncate(db)
        db.delete_range(b"\0", None)
    with pytikv.connect(f"{url}-restored" if url != MEMORY else url, **defaults) as db:
        backup.restore(folder, db)
        assert indexed.select(views=5).count(db) == 2


@pytest.mark.long
@pytest.mark.parametrize("url", [MEMORY, f"{MEMORY}defaults"])
def test_the_transactions_of_pytikv_ignore_the_defaults(url, committed, tmp_path):
    def kinds():
        found = {(one.causal, one.max_entry_bytes, one.max_txn_bytes, one.isolation) for one in committed}
        causal = sum(one.causal for one in committed)
        committed.clear()
        return found, causal

    own_work(url, tmp_path / "usual")
    usual = kinds()
    own_work(url, tmp_path / "tiny", **TINY)
    assert kinds() == usual


@pytest.mark.parametrize("options", [{"pessimistic": True}, {"one_pc": False}, {"max_entry_bytes": 0}, {"causal": 2}])
def test_other_options_and_wrong_values_are_refused(options):
    with pytest.raises(ConfigError, match=next(iter(options))):
        pytikv.connect(MEMORY, **options)


@pytest.mark.parametrize("name", ["max_entry_bytes", "max_txn_bytes"])
def test_a_client_accepts_the_limits_that_a_transaction_accepts(name):
    for value in (1, 1 << 25, (1 << 25) + 1, 1 << 40, (1 << 40) + 1):
        try:
            TxnOptions(**{name: value})
        except pytikv.InvalidArgument:
            with pytest.raises(ConfigError):
                pytikv.ClientConfig(**{name: value})
        else:
            pytikv.ClientConfig(**{name: value})
