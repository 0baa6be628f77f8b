"""The notes of `unsafe_destroy_range`: what they stop, and when they go."""

import itertools

import pytest

import pytikv
from pytikv.backup import ChangesLost, backup, copy, restore, verify
from pytikv.client.pages import outside
from pytikv.client.txn.admin import deletion_notes
from pytikv.client.txn.admin.deletion_notes import NOTE_VALUE, DeletionNote, decode_note, encode_note
from pytikv.client.txn.admin.followers import NOTE_PREFIX as FOLLOWER_PREFIX
from pytikv.client.txn.admin.followers import Note
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.reads.restores import RESERVED_PREFIX
from pytikv.client.unfinished import DELETION_NOTE_PREFIX as NOTE_PREFIX
from pytikv.codec.api import ABOVE_ALL, prefix_end
from pytikv.model.export import export
from pytikv.testing.wiping import wipe
from tests.jobs.order_jobs import elsewhere
from tests.jobs.orders import orders, some_orders
from tests.support.table_parts import layout_of
from tests.support.waiting import until

SAMPLE_KEY = b"\xff\xffpytikv/unfinished/record/~~deleted/000000000000001f:0000000000000010:YQ==:/w=="
SAMPLE_VALUE = b'{"operation": "delete_range", "source": "", "spans": [], "identity": "", "ts": 0, "written": []}'


def stored_notes(db):
    return sorted((decode_note(key) for key, _ in db.snapshot().scan_prefix(NOTE_PREFIX)), key=lambda note: note.ts)


def notes(db):
    return [(note.start, note.end) for note in stored_notes(db)]


@pytest.fixture(autouse=True)
def no_late_notes(monkeypatch):
    monkeypatch.setattr(deletion_notes, "LEAD_MS", 600_000)


def once(action):
    pending = [action]
    return lambda _: pending and pending.pop()()


@pytest.fixture
def filled(db):
    db.run(lambda txn: txn.batch_put({b"a": b"1", b"m": b"2", b"z": b"3"}))
    return db


def test_the_stored_form():
    note = DeletionNote(31, 16, b"a", b"\xff")
    assert (decode_note(SAMPLE_KEY), encode_note(note), NOTE_VALUE) == (note, SAMPLE_KEY, SAMPLE_VALUE)
    with pytest.raises(pytikv.StorageError, match="not a valid range delete note"):
        decode_note(NOTE_PREFIX + b"1")


def test_long_borders_are_rounded_outwards(db):
    db.unsafe_destroy_range(b"a" * 4000, b"b" * 4000)
    assert notes(db) == [(b"a" * 1024, b"b" * 1023 + b"c")] * 2


def test_a_range_loses_exactly_the_keys_of_notes():
    keys = [b"", b"a", RESERVED_PREFIX, NOTE_PREFIX, NOTE_PREFIX + b"1", NOTE_PREFIX[:-1] + b"0", b"\xff" * 9]
    for low, high in itertools.product(keys, repeat=2):
        left = outside((b"x" + low, b"x" + high), (b"x" + NOTE_PREFIX, prefix_end(b"x" + NOTE_PREFIX)))
        covered = [key for key in keys if any(start <= b"x" + key < end for start, end in left)]
        assert covered == [key for key in keys if low <= key < high and not key.startswith(NOTE_PREFIX)]


def test_a_delete_of_everything_spares_earlier_notes_and_scans_hide_them(filled):
    filled.run(lambda txn: txn.put(b"\xff" * 9, b"4"))
    filled.unsafe_destroy_range(b"a", b"b")
    filled.unsafe_destroy_range(b"b", ABOVE_ALL)
    assert notes(filled) == [(b"a", b"b")] * 2 + [(b"b", b"")] * 2
    assert list(filled.snapshot().scan()) == []


def test_a_delete_of_the_last_keys_spares_the_records_of_other_keys(filled):
    reserved = {FOLLOWER_PREFIX + b"1": Note(b"a", b"b", 1).encode(), RESERVED_PREFIX + b"marker": b"{}"}
    filled.run(lambda txn: txn.batch_put({**reserved, b"\xff" * 9: b"4"}))
    filled.unsafe_destroy_range(b"z", ABOVE_ALL)
    assert dict(filled.snapshot().batch_get([*reserved, b"m", b"z", b"\xff" * 9])) == {**reserved, b"m": b"2"}


@pytest.mark.parametrize("start", [b"\x00", RESERVED_PREFIX])
def test_a_delete_of_all_keys_or_of_the_reserved_ones_removes_markers(db, start):
    db.run(lambda txn: txn.put(RESERVED_PREFIX + b"marker", b"{}"))
    db.unsafe_destroy_range(start, ABOVE_ALL)
    assert db.snapshot().get(RESERVED_PREFIX + b"marker") is None


def test_notes_go_only_behind_the_safe_point(db, monkeypatch):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    db.unsafe_destroy_range(b"a", b"b")
    db.gc(life_time=0)
    assert len(notes(db)) == 2
    monkeypatch.setattr(deletion_notes, "MARGIN_MS", -deletion_notes.LEAD_MS)
    moment = db.current_timestamp()
    until(lambda: db.current_timestamp().physical_ms > moment.physical_ms)
    db.set_gc_barrier("report", db.current_timestamp(), ttl=60)
    db.unsafe_destroy_range(b"c", b"d")
    db.gc(life_time=0)
    assert notes(db) == [(b"c", b"d")] * 2


@pytest.mark.parametrize("version", ["1", "2"])
def test_a_wipe_leaves_no_note(new_place, version):
    place = new_place(f"served v{version}")
    with place.connect() as db:
        db.unsafe_destroy_range(b"a", b"b")
        wipe(place.url, version)
        assert list(db.snapshot().scan(RESERVED_PREFIX)) == []


def test_an_overlapping_backup_fails_until_it_starts_over(filled, tmp_path):
    with pytest.raises(ChangesLost, match="range delete"):
        backup(filled, tmp_path, kind="txn", on_progress=once(lambda: filled.unsafe_destroy_range(b"m", b"n")))
    with pytest.raises(ChangesLost, match="--start-over"):
        backup(filled, tmp_path, kind="txn")
    assert backup(filled, tmp_path, kind="txn", start_over=True).pairs == verify(tmp_path).pairs == 2


def test_a_backup_of_other_keys_or_of_a_later_moment_succeeds(filled, tmp_path):
    before = filled.current_timestamp()
    deleting = once(lambda: filled.unsafe_destroy_range(b"m", b"n"))
    assert backup(filled, tmp_path / "other", end=b"m", kind="txn", on_progress=deleting).pairs == 1
    with pytest.raises(ChangesLost):
        backup(filled, tmp_path / "earlier", kind="txn", at=before)
    assert backup(filled, tmp_path / "later", kind="txn", at=filled.current_timestamp()).pairs == 2
    filled.delete_range(None, None)
    assert restore(tmp_path / "later", filled).pairs == 2


def test_an_overlapping_copy_fails(filled):
    with pytikv.connect("embedded://:memory:") as target, pytest.raises(ChangesLost, match="range delete"):
        copy(filled, target, kind="txn", on_progress=once(lambda: filled.unsafe_destroy_range(b"m", b"n")))


def test_an_overlapping_export_fails_and_the_next_one_starts_again(db, tmp_path):
    table, path = orders(), tmp_path / "orders.jsonl"
    table.put_many(db, some_orders())
    (rows,) = layout_of(table).ranges(None)
    with pytest.raises(pytikv.SnapshotTooOld, match="range delete") as failure:
        export(db, table, path, on_progress=once(lambda: elsewhere(db.unsafe_destroy_range, *rows)))
    assert failure.value.outcome is pytikv.Outcome.NOT_APPLIED
    assert not path.exists()
    table.put_many(db, some_orders()[:7])
    assert export(db, table, path).rows == 7


def test_a_note_that_commits_late_is_followed_by_another(db, monkeypatch):
    def encode(note):
        read_meanwhile(None)
        return encode_note(note)

    moments = []
    read_meanwhile = once(lambda: elsewhere(lambda: moments.append(db.current_timestamp())))
    monkeypatch.setattr(deletion_notes, "LEAD_MS", 0)
    monkeypatch.setattr(deletion_notes, "_ATTEMPTS", 100)
    monkeypatch.setattr(deletion_notes, "encode_note", encode)
    db.unsafe_destroy_range(b"a", b"b")
    late, *later = stored_notes(db)
    assert late.due_ts < moments[0] < later[0].due_ts
    commits = {note: db.mvcc(encode_note(note)).versions[0].commit_ts for note in later}
    assert sum(commit_ts <= note.due_ts for note, commit_ts in commits.items()) == 2


def test_a_refused_backup_names_the_range_delete_and_the_way_around_it(filled, tmp_path):
    before = filled.current_timestamp()
    filled.unsafe_destroy_range(b"m", b"n")
    with pytest.raises(ChangesLost, match=r"from b'm' to b'n' at \d{4}-.*--prefix"):
        backup(filled, tmp_path, kind="txn", at=before)
    assert backup(filled, tmp_path, kind="txn", at=before, end=b"m").pairs == 1


def test_an_overlapping_export_to_standard_output_fails(db, capsysbinary):
    table = orders()
    table.put_many(db, some_orders())
    (rows,) = layout_of(table).ranges(None)
    with pytest.raises(pytikv.SnapshotTooOld, match="range delete"):
        export(db, table, "-", format="jsonl", on_progress=once(lambda: elsewhere(db.unsafe_destroy_range, *rows)))


def test_notes_do_not_stop_raw_work_with_api_v1(new_place, tmp_path):
    place = new_place("served v1")
    with place.connect() as db, pytikv.RawClient.connect(place.url) as raw:
        db.unsafe_destroy_range(b"a" * 300, b"b" * 300)
        raw.put(b"raw", b"1")
        assert list(raw.scan()) == [(b"raw", b"1")]
        assert backup(place.url, tmp_path, kind="raw").pairs == 1
        raw.delete_range(None, None)
        assert len(notes(db)) == 2
        db.run(lambda txn: txn.put(b"\xff" * 9, b"after the notes"))
        with pytest.raises(pytikv.InvalidArgument, match="transactional data"):
            raw.delete_range(None, None)
