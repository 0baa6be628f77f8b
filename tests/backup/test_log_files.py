"""What a follower's steps leave in a log, and what a reader makes of its files. No store is followed."""

import contextlib

import pytest
from msgspec.structs import replace

from pytikv import Timestamp
from pytikv.backup import BackupDamaged, BackupError, ChangesLost
from pytikv.backup.folder.log_reader import Log
from pytikv.backup.folder.overlays import Overlay
from pytikv.backup.follow import log_writer
from pytikv.backup.follow.steps import FollowStep
from pytikv.backup.format import logs, manifests, parts
from pytikv.backup.format.logs import Extent, Head
from pytikv.backup.format.manifests import MANIFEST, Manifest
from pytikv.backup.format.parts import Block
from pytikv.backup.plan import log_layout
from pytikv.backup.spans import Span
from tests.backup.format_samples import ALL, CATALOG, PLAN, RUN
from tests.backup.memory_folders import Files
from tests.backup.memory_logs import START, change, follow, read, start


@pytest.fixture
def files(clock):
    clock.install(log_writer, log_writer, at=5000.0)
    return Files()


def log_in(files, **options):
    return Log(files, files.files(), "id", START, **options)


def requests_to(files):
    made = []
    files.before = made.append
    return made


# --- writing ----------------------------------------------------------------------------------------------------------


def test_a_head_says_how_far_the_log_is_and_whether_it_runs(files):
    writer = start(files)
    assert log_in(files).head == Head("id", START, [])
    writer.write(FollowStep([change(1001), change(1002), change(1003)], 1005))
    writer.flush()
    head = log_in(files).head
    assert (head.position, head.last_commit, head.is_stopped, head.before_restore) == (1005, 1003, False, 0)
    writer.save()
    assert log_in(files).head == replace(head, is_stopped=True)


def test_a_follower_without_news_makes_no_request_after_its_first_head(files):
    made = requests_to(files)
    writer = start(files)
    writer.flush()
    writer.maintain()
    assert made == ["list", "write"]


def test_resuming_forgets_what_was_not_stored(files):
    writer = start(files)
    writer.write(FollowStep([change(1001)], 1001))
    writer.resume()
    writer.save()
    assert read(files)[:2] == (START, set())


@pytest.mark.parametrize(("limit", "positions"), [(126, [1019, 1039, 1059, 1070]), (127, [1029, 1059, 1070])])
def test_a_full_segment_reaches_only_up_to_the_commit_before_the_next_change(files, monkeypatch, limit, positions):
    # Each of these changes counts as 63 bytes.
    monkeypatch.setattr(parts, "PART_BYTES", limit)
    writer = start(files)
    commits = [1010, 1020, 1020, 1030, 1040, 1050, 1060]
    writer.write(FollowStep(list(map(change, commits)), 1070))
    writer.flush()
    assert [file.position for file in log_in(files).layout.files] == positions


def test_a_pair_that_is_too_large_ends_the_log_for_good(files, monkeypatch):
    monkeypatch.setattr(log_writer, "MAX_PAIR_BYTES", 5)
    writer = start(files)
    writer.write(FollowStep([(1001, b"key", b"12")], 1001))
    with pytest.raises(ChangesLost, match="the key and value of b'key'"):
        writer.write(FollowStep([(1002, b"key", b"123")], 1002))
    with pytest.raises(ChangesLost, match=r"ends at 1001 .* a pair was too large"):
        start(files)


def test_a_log_remembers_the_moment_before_a_restore_until_that_has_finished(files):
    found = []
    for position, holds in ((1001, ""), (1002, "a restore"), (1003, "a restore"), (1004, "")):
        writer = start(files)
        writer.write(FollowStep([], position, source_holds=holds))
        writer.flush()
        found.append(log_in(files).head.before_restore)
    assert found == [0, 1001, 1001, 0]


@pytest.mark.parametrize(("listing_s", "rest_s"), [(0, 600), (10, 1000)])
def test_an_idle_log_is_listed_every_ten_minutes_and_for_a_hundredth_of_the_time(files, clock, listing_s, rest_s):
    writer = start(files)
    files.before = lambda request: clock.sleep(listing_s * (request == "list"))
    clock.sleep(600)
    writer.maintain()
    del files.held[MANIFEST]
    clock.sleep(rest_s - 1)
    writer.maintain()
    clock.sleep(1)
    with pytest.raises(BackupDamaged, match="is missing: begin a new backup"):
        writer.maintain()


def test_a_busy_log_is_listed_when_a_bundle_is_due(files, monkeypatch):
    monkeypatch.setattr(log_layout, "FANOUT", 8)
    writer = start(files)
    for _ in range(2):
        made = requests_to(files)
        follow(writer, 7)
        assert "list" not in made
        follow(writer, 1)
        assert "list" in made
        for _ in range(10):
            writer.maintain()
    # Small segments become one, which compresses better.
    assert [len(logs.segments_in(file, files.held[file.file])) for file in log_in(files).extents] == [1, 1]


@pytest.mark.parametrize(("idle_s", "merging_s"), [(0, 0.25), (2, 1), (60, 2)])
def test_merging_takes_half_of_the_time_and_two_seconds_at_most(files, clock, idle_s, merging_s):
    follow(start(files), 20)
    writer = start(files)
    files.before = lambda _: clock.sleep(0.25)
    clock.sleep(idle_s)
    began = clock.now
    writer.maintain()
    assert clock.now - began == merging_s


def test_a_merge_that_fails_is_only_a_warning(files, caplog):
    def refuse(request):
        raise BackupError("access denied")

    follow(start(files), 2)
    writer = start(files)
    files.before = refuse
    writer.maintain()
    assert "will try again: access denied" in caplog.text


def test_a_damaged_segment_is_left_out_of_the_bundles(files, clock, caplog):
    follow(start(files), 5)
    third = log_in(files).layout.files[2]
    files.held[third.file] = bytes(third.size)
    writer = start(files)
    clock.sleep(1)
    writer.maintain()
    assert sorted((file.first, file.last) for file in log_in(files).extents) == [(0, 1), (2, 2), (3, 4)]
    assert caplog.text.count(f"{third.file} is damaged") == 1


def test_a_follower_does_not_continue_a_log_with_a_damaged_head(files):
    files.held[logs.head_name(RUN)] = logs.encode_head(Head("other", START, []))
    with pytest.raises(BackupDamaged, match="belongs to another backup: begin a new backup"):
        start(files)


@pytest.mark.parametrize(
    ("behind_ms", "fields", "is_replaced", "waited_s"),
    [
        (0, {}, True, 0),
        (120_000, {}, False, 20),
        (120_001, {}, False, 0),
        (0, {"is_stopped": True}, False, 0),
        (0, {"runs": [(RUN, 1)]}, False, 0),
        (0, {"backup": "other"}, False, 0),
    ],
)
def test_only_a_sound_running_log_that_has_caught_up_takes_over(files, clock, behind_ms, fields, is_replaced, waited_s):
    writer, newer = start(files, ts=int(Timestamp.compose(10**6))), Files()
    position = int(Timestamp.compose(10**6 - behind_ms))
    newer.held[MANIFEST] = manifests.encode(Manifest(replace(PLAN, ts=position), []))
    newer.held[logs.head_name(RUN)] = logs.encode_head(replace(Head("id", position, []), **fields))
    files.sibling = lambda name: newer
    assert (writer.is_replaced_by("newer"), clock.now - 5000) == (is_replaced, waited_s)


# --- reading ----------------------------------------------------------------------------------------------------------


def segment(number, run=RUN):
    """Return the segment that has one change at `1010 + 10 * number`."""
    ts = 1010 + 10 * number
    return logs.pack("id", Extent(run, number, number, ts), [change(ts)], None)


def bundle(first, last, segments):
    return logs.bundle(Extent(RUN, first, last, 1010 + 10 * last), segments)


def torn(file):
    return file[0], bytes(len(file[1]))


def fill(files, count, *held):
    files.held |= {logs.head_name(RUN): logs.encode_head(Head("id", 2000, [(RUN, count)])), **dict(held)}


def test_each_loss_has_its_own_moments_and_reason(files):
    fill(files, 7, segment(0), segment(2), torn(segment(3)), segment(4), (segment(5)[0], b"cut"), segment(6))
    files.held.update([segment(2, "f" * 12), (segment(1, "f" * 12)[0], b"cut")])
    _, changes, reading = read(files)
    assert changes == set(map(change, (1010, 1030, 1050, 1070)))
    assert [loss[:2] for loss in reading.losses] == [(1010, 1030), (1030, 1050), (1050, 1070)]
    for loss, text in zip(reading.losses, ("000000001-*, a segment", "SHA-256 is wrong", "has 3 bytes"), strict=True):
        assert text in loss.problem
    assert (log_in(files).end, log_in(files).problem) == (1010, reading.losses[0].problem)
    assert [len(read(files, ts=ts)[2].losses) for ts in (1010, 1011)] == [0, 1]


@pytest.mark.parametrize(
    "stranger", [torn(segment(2)), segment(0), segment(6), segment(2, "f" * 12)], ids=["torn", "early", "late", "run"]
)
def test_a_wrong_segment_in_a_bundle_costs_only_its_own_commits(files, stranger):
    fill(files, 6, segment(0), bundle(1, 5, [segment(1), stranger, segment(3), segment(4), segment(5)]))
    reading = read(files)[2]
    assert (reading.changes, [loss[:2] for loss in reading.losses]) == (5, [(1020, 1040)])
    assert ".bundle is damaged" in reading.losses[0].problem


def test_a_damaged_bundle_loses_nothing_while_its_files_are_there(files):
    fill(files, 3, bundle(0, 2, [segment(0), torn(segment(1)), segment(2)]), bundle(0, 1, [segment(0), segment(1)]))
    reading = read(files)[2]
    assert (reading.changes, reading.losses, len(reading.problems)) == (3, [], 1)


def test_a_sound_log_is_listed_once_and_read_only_up_to_the_moment(files):
    fill(files, 3, *map(segment, range(3)))
    made = requests_to(files)
    assert read(files, ts=1020)[2].changes == 2
    assert made == ["list", "read", "read", "read"]


@pytest.mark.parametrize("stale", ["head", "segments"])
def test_a_reader_recovers_from_two_stale_listings(files, stale):
    fill(files, 2, segment(0), segment(1))
    fresh = files.files()
    if stale == "head":
        listings = [{logs.head_name("e" * 12): 1}, {logs.head_name("f" * 12): 1}]
    else:
        listings = [{name: size for name, size in fresh.items() if name != segment(gone)[0]} for gone in (0, 1)]
    files.files = iter([*listings, fresh, fresh]).__next__
    assert log_in(files).end == 2000


def test_every_head_must_belong_to_the_backup_and_the_furthest_counts(files):
    heads = [Head("id", 1001, [], True, "why"), Head("id", 1002, []), Head("id", 1002, [], True)]
    for number, head in enumerate(heads):
        files.held[logs.head_name(f"{number:012}")] = logs.encode_head(head)
        assert log_in(files).head == head
    files.held[logs.head_name(RUN)] = logs.encode_head(Head("other", 1, []))
    assert "belongs to another backup" in log_in(files, may_guess=True).head_problem


# --- laying a log over its backup -------------------------------------------------------------------------------------


@pytest.fixture
def overlay():
    with contextlib.closing(Overlay()) as made:
        yield made


def test_the_last_change_up_to_the_moment_wins_in_any_order(overlay):
    assert overlay.add([(7, b"a", b"7"), (8, b"b", None), (8, b"c", CATALOG), (9, b"a", b"9")], 8) == 3
    overlay.add([(5, b"a", b"5"), (5, b"b", b"5")], 8)
    saved = [(b"a", b"old"), (b"b", CATALOG), (b"d", CATALOG)]
    assert list(overlay.pairs(ALL, saved)) == [(b"a", b"7"), (b"c", CATALOG), (b"d", CATALOG)]
    assert list(overlay.pairs(Span("txn", b"a", b"c"), [])) == [(b"a", b"7")]
    assert overlay.catalogs([b"b", b"d"]) == [b"c", b"d"]


@pytest.mark.parametrize(("limit", "value"), [("BLOCK_PAIRS", 2), ("BLOCK_BYTES", 4), ("BLOCK_BYTES", 3)])
def test_changed_pairs_come_in_blocks_of_the_usual_size(overlay, monkeypatch, limit, value):
    monkeypatch.setattr(parts, limit, value)
    overlay.add([(1, key, b"v") for key in (b"a", b"b", b"d", b"e")], 1)
    found = [(b"".join(block.keys), block.end) for block in overlay.blocks(ALL, [Block(b"", [b"c"], [b"v"], [])])]
    assert found == [(b"ab", b"c"), (b"cd", b"e"), (b"e", b"")]


def test_a_full_temporary_file_says_where_to_make_room(overlay):
    overlay._db.execute("PRAGMA max_page_count = 4")
    with pytest.raises(BackupError, match="make room in TMPDIR"):
        overlay.add([(1, b"key", bytes(100_000))], 1)
