"""What goes into a backup or a copy comes out again, between all kinds of stores."""

import asyncio
import dataclasses
import shutil
import threading
import time
import tracemalloc
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.backup import BackupError, VerifyFailed, backup, copy, job, restore, unfinished, verify
from pytikv.backup.format import parts
from pytikv.backup.spans import Span, joined
from pytikv.backup.store import reader
from pytikv.model import Sequence, Table
from tests.support.older_tikv import OWN_REGIONS
from tests.support.paths import ROOT

pytestmark = pytest.mark.usefixtures("small_parts")

SAMPLE = Path(__file__).with_name("format-1")


@pytest.fixture(params=["files", "copy"])
def move(request, folder):
    """Move data from one store to another, in both ways."""

    def through_files(source, target, **options):
        backup(source, folder, **options)
        return restore(folder, target)

    return through_files if request.param == "files" else copy


@pytest.mark.long(on_tikv=True)
def test_a_backup_holds_both_kinds(data, folder):
    source, target = data.filled(), data.new()
    report = backup(source, folder)
    txn, raw = data.both(source)
    assert (report.txn_pairs, report.raw_pairs, report.pairs) == (202, 60, 262)
    assert report.bytes == sum(len(key) + len(value) for key, value in [*txn.items(), *raw.items()])
    assert report.parts == len(list(folder.glob("*.zst"))) > 4
    assert verify(folder).pairs == restore(folder, target).pairs == verify(folder, target).pairs == 262
    assert data.both(target) == (txn, raw)
    assert unfinished(target) == []


@pytest.mark.process
@pytest.mark.parametrize(
    "way", ["to the server", "from the server", pytest.param("between keyspaces", marks=pytest.mark.needs(OWN_REGIONS))]
)
@pytest.mark.long(on_tikv=True)
def test_between_embedded_stores_and_keyspaces(data, keyspaces, move, way):
    source = data.filled(data.new() if way == "to the server" else keyspaces(), txn=20, raw=6)
    target = data.new() if way == "from the server" else keyspaces()
    with pytikv.RawClient.connect(source) as kv, pytikv.TransactionClient.connect(source) as db:
        kv.put(b"session", b"s", ttl=1000)
        kv.split([b"key_0003"])
        db.split([b"key_0005", b"key_0015"])
    assert move(source, target).pairs == 29
    assert data.both(target) == data.both(source)
    with pytikv.RawClient.connect(target) as kv, pytikv.TransactionClient.connect(target) as db:
        assert 900 < kv.get_ttl(b"session") <= 1001
        assert kv.get_ttl(b"key_0001") is None
        if way == "between keyspaces":
            assert [start for start, _ in db.region_ranges()] == [b"", b"key_0005", b"key_0015"]
            assert [start for start, _ in kv.region_ranges()] == [b"", b"key_0003"]


@pytest.mark.long(on_tikv=True)
@pytest.mark.process
def test_a_restore_splits_a_large_region_before_it_writes(data, keyspaces, folder, monkeypatch):
    monkeypatch.setattr("pytikv.backup.plan.restore_plan.REGION_PAIRS", 50)
    backup(data.filled(raw=0), folder)
    with pytikv.TransactionClient.connect(keyspaces()) as db:
        seen = []
        restore(folder, db, on_progress=lambda _: seen.append(len(db.region_ranges())))
    assert seen[0] == seen[-1] >= 3


@dataclasses.dataclass
class User:
    id: int
    email: str


def test_tables_indexes_and_sequences_move_together(data, move):
    users, ids = Table("user", User, key="id", unique=["email"]), Sequence("ids")
    source, target = data.new("?api_version=1"), data.new()
    with pytikv.TransactionClient.connect(source) as db:
        taken = [ids.next(db) for _ in range(20)]
        with db.begin() as txn:
            for number in taken:
                users.insert(txn, User(number, f"{number}@example.org"))
    move(source, target, kind="txn")
    with pytikv.TransactionClient.connect(target) as db, db.begin() as txn:
        assert db.config.api_version == 2
        assert Sequence("ids").next(db) > max(taken)
        assert users.select(email=f"{taken[3]}@example.org").all(txn) == [User(taken[3], f"{taken[3]}@example.org")]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("options", "first", "count"),
    [({"prefix": b"key_001"}, 10, 10), ({"start": b"key_0007", "end": b"key_0051"}, 7, 44)],
)
def test_a_prefix_or_a_range(data, tmp_path, options, first, count):
    source = data.filled(txn=60)
    saved, restored, copied = data.new(), data.new(), data.new()
    data.put(restored, {b"a neighbour": b"stays"})
    backup(source, tmp_path / "some", **options)
    restore(tmp_path / "some", saved)
    backup(source, tmp_path / "all")
    assert restore(tmp_path / "all", restored, **options).pairs == 2 * count
    verify(tmp_path / "all", restored, **options)
    copy(source, copied, **options)
    keys = [b"key_%04d" % n for n in range(first, first + count)]
    assert list(data.txn(saved)) == list(data.raw(restored)) == list(data.raw(copied)) == keys
    assert list(data.txn(restored)) == [b"a neighbour", *keys]


keys = st.binary(min_size=1, max_size=3).map(lambda key: bytes(b"\0\1\xfe\xff"[byte % 4] for byte in key))


@pytest.mark.long
@settings(max_examples=10)
@given(st.dictionaries(keys, st.binary(max_size=300), max_size=40), keys)
def test_any_pairs_and_any_prefix(tmp_path_factory, pairs, prefix):
    folder = tmp_path_factory.mktemp("any")
    with pytikv.RawClient.connect("embedded://:memory:") as source:
        source.batch_put(pairs)
        backup(source, folder)
    with pytikv.RawClient.connect("embedded://:memory:") as target:
        restore(folder, target, prefix=prefix)
        assert dict(target.scan()) == {key: value for key, value in pairs.items() if key.startswith(prefix)}


spans = st.tuples(*[st.sampled_from([b"", b"b", b"d", b"f", b"h"])] * 2).filter(lambda s: not s[1] or s[0] < s[1])


@pytest.mark.long
@given(spans, st.lists(spans, max_size=4))
def test_spans_behave_like_sets_of_keys(whole, holes):
    def members(*some):
        return [key for span in some for key in (b"", *map(str.encode, "abcdefghi")) if span.contains(key)]

    whole, holes = Span("txn", *whole), [Span("txn", *hole) for hole in holes]
    rest = whole.without([*holes, Span("raw", b"", b"")])
    assert members(*rest) == [key for key in members(whole) if key not in members(*holes)]
    assert all(map(members, rest))
    assert joined([*rest, *whole.without(rest)]) == [whole]


@pytest.mark.long(on_tikv=True)
def test_a_backup_excludes_concurrent_writes(data, folder):
    source, target = data.filled(raw=0), data.new()
    before = data.txn(source)
    backup(source, folder, on_progress=lambda _: data.put(source, {b"key_0199": None, b"key_0198": b"", b"new": b"!"}))
    restore(folder, target)
    assert data.txn(target) == before
    verify(folder, source, same_ts=True)


def test_verify_names_each_difference(data, folder):
    source = data.filled()
    backup(source, folder)
    data.put(source, {b"key_0003": None, b"key_0100": b"other", b"more": b"1"})
    with pytikv.RawClient.connect(source) as kv:
        kv.put(b"key_0005", b"raw 5", ttl=500)
    with pytest.raises(VerifyFailed, match="and 3 more") as caught:
        verify(folder, against=source)
    assert sorted(caught.value.problems) == [
        "raw key b'key_0005' has another expiry time in the store",
        "transactional key b'key_0003' is missing in the store",
        "transactional key b'key_0100' has another value in the store",
        "transactional key b'more' is in the store, but not in the backup",
    ]
    with pytest.raises(VerifyFailed) as caught:
        verify(folder, against=data.new())
    assert (len(caught.value.problems), caught.value.count) == (100, 262)


def test_an_open_client_stands_for_its_whole_store(data, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    target = data.new()
    with pytikv.TransactionClient.connect("embedded://store?sync=off") as db:
        expected = data.both(data.filled("embedded://store", txn=5, raw=5))
        monkeypatch.chdir("/")
        copy(db, target)
        assert db.snapshot().get(b"empty") == b""
    assert data.both(target) == expected


def test_an_asyncio_service_backs_itself_up(data, folder):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(data.filled()) as db:
            return await asyncio.to_thread(backup, db, folder)

    assert asyncio.run(main()).pairs == 262


def test_api_v1_needs_the_kind_unless_a_client_is_given(data, folder):
    source = data.filled(data.new("?api_version=1"), txn=0)
    with pytest.raises(pytikv.InvalidArgument, match="name the kind"):
        backup(source, folder)
    with pytikv.RawClient.connect(source) as kv:
        assert (backup(kv, folder).raw_pairs, verify(folder).ts) == (60, None)


def test_api_v1_takes_one_kind(data, move, tmp_path):
    with pytest.raises(BackupError, match="cannot hold raw and transactional data together"):
        copy(data.filled(txn=1, raw=1), data.new("?api_version=1"))
    source, target = data.filled(txn=5, raw=0), data.new("?api_version=1")
    move(source, target)
    assert data.txn(target) == data.txn(source)


def test_keys_that_expire_need_a_target_with_ttl(data, move):
    source, plain = data.filled(txn=0), data.new("?api_version=1")
    with pytikv.RawClient.connect(source) as kv:
        kv.put(b"session", b"s", ttl=1000)
    with pytest.raises(BackupError, match="has no TTL, but keys such as b'session' expire"):
        move(source, plain)
    assert data.raw(plain) == {}
    with pytikv.RawClient.connect(data.new("?api_version=1&ttl=on")) as kv:
        copy(source, kv)
        assert 900 < kv.get_ttl(b"session") <= 1001


def test_expiry_times_go_on_while_the_backup_rests(data, folder, monkeypatch):
    source, target = data.new(), data.new()
    with pytikv.RawClient.connect(source) as kv:
        kv.batch_put([(b"short", b"1", 100), (b"long", b"2", 1000), (b"never", b"3", None)])
    backup(source, folder)
    now = time.time
    monkeypatch.setattr(time, "time", lambda: now() + 400)
    report = restore(folder, target)
    assert (report.pairs, report.expired) == (2, 1)
    verify(folder, target)
    with pytikv.RawClient.connect(target) as kv:
        ttls = kv.batch_get_ttl([b"short", b"long", b"never"])
    assert ttls == {b"long": pytest.approx(600, abs=30), b"never": None}


@pytest.mark.parametrize("query", ["", "?api_version=1&ttl=on"])
def test_a_key_that_vanishes_before_its_ttl_is_read_does_not_live_for_ever(data, monkeypatch, query):
    source, target = data.new(query), data.new()
    with pytikv.RawClient.connect(source) as kv:
        kv.put(b"session", b"s", ttl=1000)
        ask = pytikv.RawClient.batch_get_ttl
        monkeypatch.setattr(pytikv.RawClient, "batch_get_ttl", lambda *args: kv.delete(b"session") or ask(*args))
        copy(kv, target)
    assert data.raw(target) == {}


@pytest.mark.long(on_tikv=True)
def test_large_values_are_read_and_written_few_at_a_time(data, move):
    source, target = data.new(), data.new()
    small, large = [b"a%d" % n for n in range(7)], [b"b%d" % n for n in range(4)]
    with pytikv.TransactionClient.connect(source) as db, db.begin(max_entry_bytes=8 << 20) as txn:
        for key in small + large:
            txn.put(key, key * (1 if key in small else 3_500_000 if key == b"b0" else 600_000))
    sizes = [0]
    move(source, target, on_progress=lambda report: sizes.append(report.bytes))
    assert data.txn(target) == data.txn(source)
    assert max(map(int.__sub__, sizes[1:], sizes)) < 7_000_000 + 2 * parts.BLOCK_BYTES


def test_verify_keeps_the_rate_and_tells_the_time_left(data, folder, monkeypatch):
    clock = [0.0]

    class Waits(threading.Event):
        def wait(self, timeout=None):
            clock[0] += timeout
            return False

    monkeypatch.setattr(job, "monotonic", lambda: clock[0])
    monkeypatch.setattr(job.interruptible, "monotonic", lambda: clock[0])
    monkeypatch.setattr(job, "threading", type("Threading", (), {"Event": Waits, "Lock": threading.Lock}))
    source = data.new()
    data.put(source, {bytes([n]): b"x" * 99 for n in range(200)})
    seen = []
    monkeypatch.setattr(parts, "BLOCK_PAIRS", 2)
    backup(source, folder, kind="txn", on_progress=lambda now: seen.append(now.seconds_left))
    assert set(seen) == {None}
    seen.clear()
    report = verify(folder, rate=1000, jobs=1, on_progress=lambda now: seen.append(dataclasses.replace(now)))
    assert (report.seconds, report.rate) == pytest.approx((20, 1000))
    half = next(each for each in seen if each.pairs >= 100)
    assert half.seconds_left == pytest.approx(10, rel=0.1)


def test_any_file_system_of_fsspec(data):
    source, target, url = data.filled(txn=40, raw=20), data.new(), "memory://backups/one"
    backup(source, url)
    restore(url, target)
    assert data.both(target) == data.both(source)


def test_a_backup_of_format_1_is_restored(data, tmp_path):
    target = data.new()
    restore(shutil.copytree(SAMPLE, tmp_path / "moved"), target)
    assert data.txn(target) == {b"empty": b"", b"\xff\0": b"\0\xff"} | {b"key_%d" % n: b"%d" % n for n in range(5)}
    assert data.raw(target) == {b"plain": b"1", b"until 2100": b"2"}
    with pytikv.RawClient.connect(target) as kv:
        assert time.time() + kv.get_ttl(b"until 2100") == pytest.approx(4_102_444_800, abs=60)


def test_the_program_in_the_reference_reads_a_backup():
    page = (ROOT / "docs" / "reference" / "backup-format.md").read_text()
    program = {}
    exec(page.partition("```python")[2].partition("```")[0], program)
    assert dict(program["pairs"](SAMPLE))[b"key_3"] == b"3"


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", ["txn", "raw"])
def test_large_values_after_many_small_values_do_not_fill_the_memory(data, folder, monkeypatch, kind):
    monkeypatch.setattr("pytikv.embedded.store.MAX_SCAN_BYTES", 200_000)
    monkeypatch.setattr("pytikv.embedded.raw.MAX_SCAN_BYTES", 200_000)
    monkeypatch.setattr(parts, "BLOCK_PAIRS", 1024)
    source = data.new()
    pairs = {b"a%03d" % n: b"" for n in range(127)} | {b"b%03d" % n: bytes(100_000) for n in range(100)}
    with pytikv.RawClient.connect(source) as kv:
        kv.batch_put(pairs) if kind == "raw" else data.put(source, pairs)
    tracemalloc.start()
    try:
        assert backup(source, folder).pairs == len(pairs)
        assert tracemalloc.get_traced_memory()[1] < 8_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.long(on_tikv=True)
@pytest.mark.breaks_connections
@pytest.mark.parametrize("kind", ["txn", "raw"])
def test_values_that_do_not_fit_into_a_page_are_read_singly(data, keyspaces, monkeypatch, kind):
    monkeypatch.setattr(reader, "PAGE_BYTES", 1 << 16)
    monkeypatch.setattr(parts, "BLOCK_BYTES", 1 << 15)
    source, target, refused = keyspaces(), data.new(), []
    pairs = {b"%04d" % n: bytes(70_000 if n in (0, 500, 501, 505, 599) else 1) for n in range(600)}

    async def count(rpc, proceed):
        try:
            return await proceed(rpc)
        except Exception:
            refused.append(rpc.name)
            raise

    with pytikv.RawClient.connect(source, interceptors=count) as kv:
        kv.batch_put(pairs) if kind == "raw" else data.put(source, pairs)
        copy(kv, target, kind=kind)
    assert getattr(data, kind)(target) == pairs
    # A store builds each response that is refused, so there must be few of them.
    assert 0 < len(refused) < 25


@pytest.mark.parametrize("kind", ["txn", "raw"])
def test_the_largest_value_is_restored_after_small_values(data, kind):
    source, target = data.filled(txn=40, raw=20), data.new()
    key, value = b"key_9", bytes((8 << 20) - 700)
    with pytikv.TransactionClient.connect(source) as db, pytikv.RawClient.connect(source) as kv:
        kv.put(key, value) if kind == "raw" else db.run(lambda txn: txn.put(key, value), max_entry_bytes=8 << 20)
    report = copy(source, target, kind=kind)
    assert getattr(data, kind)(target) == getattr(data, kind)(source)
    assert report.pairs == len(getattr(data, kind)(source))
