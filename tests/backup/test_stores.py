"""How backups read, mark and check a store: retries, clocks, blocks, expiry times and markers."""

import contextlib

import pytest
from msgspec.structs import replace

import pytikv
from pytikv import Timestamp
from pytikv.backup import BackupError, Follow, RangeChanged, TakenOver, Unfinished, unfinished
from pytikv.backup.follow import following
from pytikv.backup.follow.following import FollowerNote, NoteStatus
from pytikv.backup.follow.mirror import Mirror, OtherWriters
from pytikv.backup.follow.steps import FollowStep
from pytikv.backup.format import parts
from pytikv.backup.format.parts import Block
from pytikv.backup.job import Job
from pytikv.backup.markers import MARKER_PREFIX, Event
from pytikv.backup.plan.requests import Scope
from pytikv.backup.plan.start_plan import StartPlan
from pytikv.backup.spans import Span
from pytikv.backup.store import blocks, comparing, reader, stores, target_range, writer
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.stores import open_store, with_retries
from pytikv.client.unfinished import DELETION_NOTE_PREFIX
from pytikv.errors import CommitUndetermined, InvalidArgument, TikvError, UnsupportedByServer
from pytikv.types import EVERYTHING
from tests.backup.memory_folders import Files, failing
from tests.backup.memory_logs import start

pytestmark = pytest.mark.own_server("the tests replace clocks and single calls")

TXN, RAW = Span("txn", b"", b""), Span("raw", b"", b"")
MARKER = Unfinished("copy", "source", [TXN], "id", run="first")


@pytest.fixture
def store(request, data):
    with open_store(data.new(getattr(request, "param", "")), must_exist=True) as opened:
        yield opened


def write(run, span, given):
    run.write(lambda out, stores, piece: out.steps(stores[0], piece, given), [(span, None)])


def job(jobs=1, rate=None):
    return Job(jobs, rate, None)


@pytest.mark.parametrize(
    ("error", "attempts"), [(TikvError("", retryable=True), 3), (CommitUndetermined(""), 3), (InvalidArgument(""), 1)]
)
def test_only_an_error_that_may_pass_gets_two_more_attempts(error, attempts):
    made = []

    def fail():
        made.append(error)
        raise error

    with pytest.raises(type(error)):
        with_retries(fail)
    assert len(made) == attempts


# --- clocks -----------------------------------------------------------------------------------------------------------

NOW_MS = 1_800_000_000_000


@pytest.fixture
def timed(store, clock, monkeypatch):
    """Return a function that lets the store's clock run from `NOW_MS` at some speed."""
    clock.install(stores)

    def timed(speed):
        def now(client):
            return Timestamp.compose(NOW_MS + round(clock.now * speed * 1000))

        monkeypatch.setattr(pytikv.TransactionClient, "current_timestamp", now)
        return store

    return timed


@pytest.mark.parametrize(
    ("wait", "most_s", "refusal"), [(stores.wait_for_clock, 5, " s behind"), (stores.require_past, 1, "in the future")]
)
def test_only_a_moment_that_comes_soon_is_waited_for(timed, clock, wait, most_s, refusal):
    with pytest.raises(TikvError, match=refusal):
        wait(timed(1), Timestamp.compose(NOW_MS + most_s * 1000 + 1))
    assert clock.now == 0
    wait(timed(1), Timestamp.compose(NOW_MS + most_s * 1000))
    assert most_s < clock.now < most_s + 0.01
    # A clock that stands still gets twice that time.
    with pytest.raises(TikvError, match=refusal):
        wait(timed(0), Timestamp.compose(NOW_MS + 100))
    assert clock.now == pytest.approx(3 * most_s, abs=0.11)


def test_the_present_can_be_saved_but_a_target_must_be_past_it(timed, clock):
    stores.require_past(timed(1), Timestamp.compose(NOW_MS))
    assert clock.now == 0
    stores.wait_for_clock(timed(1), Timestamp.compose(NOW_MS))
    assert clock.now > 0


# --- reading ----------------------------------------------------------------------------------------------------------


def test_the_blocks_of_a_span_end_with_it_and_lack_reserved_keys(store):
    store.raw.batch_put(dict.fromkeys([b"a", b"b", b"c", MARKER_PREFIX], b"v"))
    read = reader.Reader(store, [RAW], None, job()).read
    assert [block.keys for block in read(RAW, 9)] == [[b"a", b"b", b"c"], []]
    # The first request asks for one pair, because nothing is known about the size of values.
    assert list(read(Span("raw", b"", b"b\0"))) == [
        Block(b"a\0", [b"a"], [b"v"], []),
        Block(b"b\0", [b"b"], [b"v"], []),
    ]


def test_with_a_rate_each_job_reads_a_quarter_of_a_second_at_a_time(store):
    store.transact(lambda txn: txn.batch_put({bytes([number]): bytes(999) for number in range(60)}))
    blocks = reader.Reader(store, [TXN], None, job(2, 84_000)).read(TXN)
    assert max(len(block.keys) for block in blocks) == 10


@pytest.mark.parametrize(("keys", "ttl", "rounds"), [(1, 1000, 1), (64, None, 4), (65, None, 2)])
def test_only_a_missing_expiry_is_confirmed_and_less_often_for_many_keys(store, monkeypatch, keys, ttl, rounds):
    store.raw.batch_put([(bytes([number]), b"v", ttl) for number in range(keys)])
    asked, ask = [], pytikv.RawClient.batch_get_ttl
    monkeypatch.setattr(pytikv.RawClient, "batch_get_ttl", lambda kv, some: asked.append(len(some)) or ask(kv, some))
    block = next(reader.Reader(store, [RAW], None, job()).read(RAW, 100))
    assert (asked, len(block.expires)) == ([keys] * rounds, keys if ttl else 0)


@pytest.mark.parametrize("ttl", [None, 1000])
def test_a_key_that_changes_all_the_time_is_saved_with_its_last_value_and_expiry(store, monkeypatch, ttl):
    ask = pytikv.RawClient.batch_get_ttl

    def change_and_ask(kv, keys):
        kv.put(b"hits", kv.get(b"hits") + b"+", ttl=ttl)
        return ask(kv, keys)

    store.raw.put(b"hits", b"0", ttl=ttl)
    monkeypatch.setattr(pytikv.RawClient, "batch_get_ttl", change_and_ask)
    block = next(reader.Reader(store, [RAW], None, job()).read(RAW))
    assert (block.values, block.expiring) == ([store.raw.get(b"hits")], bool(ttl))


# --- expiry times -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("saved", "found", "problem"),
    [
        (2000, 2030, None),
        (2000, 2031, "has another expiry time in the store"),
        (2000, 1969, "has another expiry time in the store"),
        (2000, 0, "has another expiry time in the store"),
        (1, None, None),
        (1001, None, None),
        (1002, None, "is missing in the store"),
        (0, None, "is missing in the store"),
    ],
)
def test_expiry_times_may_shift_by_30_seconds_and_expired_keys_be_gone(clock, saved, found, problem):
    clock.install(comparing, at=1000)
    stored = [] if found is None else [Block(b"", [b"k"], [b"v"], [found])]
    assert (
        dict(comparing.differences(Block(b"", [b"k"], [b"v"], [saved]), stored, "backup", "store")).get(b"k") == problem
    )


@pytest.mark.parametrize(
    ("expiring", "last_expiry", "allowed"),
    [(2, 1031, [1, 2]), (2, 1030, [0, 1, 2]), (2, 970, [0, 1, 2]), (2, 969, [0]), (1, 1, [1]), (1, 0, [1, 2])],
)
def test_of_two_written_raw_keys_only_the_expired_ones_may_be_gone(store, clock, expiring, last_expiry, allowed):
    clock.install(target_range, at=1000)
    marker, accepted = replace(MARKER, raw_pairs=2, expiring=expiring, last_expiry=last_expiry), []
    for present in range(4):
        with contextlib.suppress(RangeChanged):
            target_range.refuse_changes(store, marker, [RAW], job())
            accepted.append(present)
        store.raw.put(b"%d" % present, b"v")
    assert accepted == allowed


def test_raw_pairs_are_written_with_the_time_that_they_have_left(store, clock):
    clock.install(writer, blocks, target_range, at=1000)
    work = job(8)
    run = writer.Writer(store, StartPlan(replace(MARKER, spans=[RAW]), continues=False), work)
    with run.finishing():
        run.begin(None, [])
        write(
            run,
            RAW,
            [Block(b"c", [b"a", b"b"], [b"v"] * 2, [1, 0]), Block(b"", [b"c", b"d"], [b"v"] * 2, [1000, 9000])],
        )
    assert store.raw.batch_get_ttl([b"a", b"b", b"c", b"d"]) == {b"b": None, b"d": pytest.approx(8000, abs=500)}
    assert (work.report.raw_pairs, work.report.expired, run.marker.expiring, run.marker.payload) == (2, 2, 1, 4)
    assert (work.jobs, clock.now) == (1, 1000), "an embedded store needs neither threads nor a wait for other runs"


@pytest.mark.parametrize("store", ["?api_version=1"], indirect=True)
def test_a_store_without_ttl_refuses_only_keys_that_have_time_left(store, clock):
    clock.install(writer, at=1000)
    run = writer.Writer(store, StartPlan(replace(MARKER, spans=[RAW]), continues=False), job())
    with pytest.raises(BackupError, match="such as b'c' expire"):
        run.refuse_expiry([Block(b"b", [b"a"], [b"v"], []), Block(b"", [b"b", b"c"], [b"v"] * 2, [1000, 1001])])


# --- markers ----------------------------------------------------------------------------------------------------------


def test_progress_is_saved_once_a_second_and_when_the_run_stops(store, clock):
    clock.install(writer, at=1000)
    run, saved = writer.Writer(store, StartPlan(MARKER, continues=False), job()), []
    with contextlib.suppress(KeyboardInterrupt), run.finishing():
        run.begin(None, [])
        for key in (b"a", b"b", b"c", b"d"):
            write(run, Span("txn", key, key + b"z"), [Block(key + b"z", [key], [b"v"], [])])
            saved += [marker.txn_pairs for marker in Markers(store, [TXN]).find()]
            clock.sleep(0.5)
        raise KeyboardInterrupt
    [marker] = Markers(store, [TXN]).find()
    assert (saved, marker.txn_pairs, marker.is_stopped) == ([1, 1, 3, 3], 4, True)


def test_a_large_value_gets_a_transaction_of_its_own(store, monkeypatch):
    monkeypatch.setattr(blocks, "PAGE_BYTES", 6)
    monkeypatch.setattr(parts, "BLOCK_BYTES", 6)
    run = writer.Writer(store, StartPlan(MARKER, continues=False), job())
    run.begin(None, [])
    both = [Block(b"d", [b"a", b"b", b"c"], [b"v"] * 3, []), Block(b"", [b"d", b"e", b"f"], [b"v", b"v", b"vv"], [])]
    write(run, TXN, both)
    a, b, c, d, e, f = (store.txn.mvcc(bytes([key])).versions[0].commit_ts for key in b"abcdef")
    assert a == b == c < d == e < f


@pytest.mark.parametrize("other", ["a program", "an unfinished run", "a finished run"])
def test_a_run_withdraws_if_another_writer_came_after_its_plan(store, other):
    markers, rival = Markers(store, [TXN]), replace(MARKER, spans=[Span("txn", b"a", b"b")])
    run = writer.Writer(store, StartPlan(MARKER, continues=False), job())
    if other == "a program":
        store.transact(lambda txn: txn.put(b"key", b"v"))
    else:
        markers.change(None, Event.CLAIM, rival)
    if other == "a finished run":
        markers.remove(rival, Event.FINISH)
    before = markers.find()
    with pytest.raises(BackupError, match=r"already has data|has begun meanwhile") as caught, run.finishing():
        run.begin(None, [])
    assert (markers.find(), caught.value.outcome) == (before, pytikv.errors.Outcome.NOT_APPLIED)


@pytest.mark.parametrize("store", ["?api_version=1"], indirect=True)
def test_of_two_runs_that_both_saw_no_raw_marker_only_one_gets_it(store, monkeypatch):
    markers, first = Markers(store, [RAW]), replace(MARKER, spans=[RAW])
    markers.change(None, Event.CLAIM, first)
    monkeypatch.setattr(pytikv.RawClient, "get", lambda *_: None)
    with pytest.raises(TakenOver):
        markers.change(None, Event.CLAIM, replace(first, run="second"))
    markers.change(None, Event.CLAIM, later := replace(first, raw_pairs=1))
    assert unfinished(store.raw) == unfinished(str(store)) == [later]
    assert unfinished(str(store), kind="txn") == []
    assert not markers.was_standby()


def test_an_interrupted_run_is_compared_with_its_source_only_as_far_as_it_came(store):
    blocks = [Block(key + b"z", [key], [b"v"], []) for key in (b"a", b"b", b"c")]
    store.transact(lambda txn: txn.batch_put({b"a": b"v", b"b": b"v"}))
    target_range.refuse_foreign_pairs(store, TXN, rest := iter(blocks))
    assert list(rest) == blocks[2:]
    store.transact(lambda txn: txn.put(b"b", b"other"))
    with pytest.raises(RangeChanged, match="key b'b' differs"):
        target_range.refuse_foreign_pairs(store, TXN, blocks)


# --- followers --------------------------------------------------------------------------------------------------------


def test_a_note_is_taken_over_only_with_its_moment_and_all_its_commits(store):
    first, second = FollowerNote(store, EVERYTHING, 60), FollowerNote(store, EVERYTHING, 60)
    assert not first.register("id", 10, is_new=False)
    assert first.register("id", 10, is_new=True)
    assert first.register("id", 10, is_new=False)
    assert first.confirm(20) is NoteStatus.INTACT
    assert second.take_over("id", 11, 20) is NoteStatus.GONE
    assert second.take_over("id", 10, 21) is NoteStatus.REWOUND
    assert second.take_over("id", 10, 20) is NoteStatus.INTACT
    assert first.confirm(30) is first.confirm(0) is NoteStatus.TAKEN_OVER
    assert second.confirm(20) is NoteStatus.INTACT
    FollowerNote(store, EVERYTHING, 60).release("id")
    assert second.confirm(0) is NoteStatus.GONE


def test_a_note_may_be_written_on_an_almost_full_disk(store, monkeypatch):
    asked, commit = [], pytikv.AsyncTransaction.commit

    def record(txn):
        asked.append(txn._options.disk_full)
        return commit(txn)

    monkeypatch.setattr(pytikv.AsyncTransaction, "commit", record)
    note = FollowerNote(store, EVERYTHING, 60)
    note.register("id", 10, is_new=True)
    note.take_over("id", 10, 0)
    note.confirm(20)
    note.release()
    assert asked == ["almost_full"] * 4


def test_only_later_followers_of_the_same_series_are_successors(store):
    for name, since, series in (("older", 9, "a"), ("newer", 11, "a"), ("foreign", 11, "b"), ("own", 10, "a")):
        note = FollowerNote(store, EVERYTHING, 60)
        note.register(name, since, is_new=True)
        note.take_over(name, since, 0, series, name)
    assert note.successors() == ["newer"]


@pytest.fixture
def mirror(store):
    markers = Markers(store, [TXN])
    marker = markers.change(None, Event.CLAIM, replace(MARKER, ts=10, follows=True))
    with contextlib.closing(Mirror(store, markers.change(marker, Event.FOLLOW, marker), 4096)) as made:
        yield made


def test_the_portions_of_a_commit_appear_together_or_not_at_all(store, mirror, caplog):
    mirror.resume()
    mirror.write(FollowStep([(20, b"dropped", b"v")], 10, is_whole=False))
    mirror.resume()
    for key in (b"a", b"b"):
        mirror.write(FollowStep([(20, key, b"v")], 10, is_whole=False))
    assert (mirror.position, mirror.last_commit) == (10, 0)
    mirror.write(FollowStep([(20, b"c", b"v")], 25))
    mirror.write(FollowStep([], 30))
    assert (mirror.position, mirror.last_commit) == (30, 20)
    assert list(dict(store.scan(Span("txn", b"", b"z")))) == [b"a", b"b", b"c"]
    assert caplog.text.count("will compare all pairs") == 1


def test_the_keys_of_other_writers_are_known_up_to_their_limit(store, monkeypatch, caplog):
    monkeypatch.setattr("pytikv.backup.follow.mirror.MAX_KEYS", 3)
    monkeypatch.setattr("pytikv.backup.follow.mirror._WAIT_S", 0.001)
    with contextlib.closing(OtherWriters(store, 1 << 20)) as others:
        others.begin(replace(MARKER, untouched_until=int(store.txn.current_timestamp())))
        for keys, known in (([b"a", b"b"], [b"a", b"b"]), ([b"c"], [b"a", b"b", b"c"]), ([b"d"], None)):
            store.txn.run(pytikv.Transaction.batch_put, dict.fromkeys(keys, b"v"))
            assert others.keys() == known
    assert caplog.text.count("another program has written into") == 1
    assert others.untouched_until < store.txn.mvcc(b"a").versions[0].commit_ts


@pytest.mark.parametrize("is_running", [True, False])
def test_a_range_delete_in_the_target_makes_all_keys_suspect(store, monkeypatch, caplog, is_running):
    monkeypatch.setattr("pytikv.backup.follow.mirror._WAIT_S", 0.001)
    marker = replace(MARKER, spans=[Span("txn", b"a", b"m")], untouched_until=int(store.txn.current_timestamp()))
    with contextlib.closing(OtherWriters(store, 1 << 20)) as others:
        others.begin(marker)
        store.txn.unsafe_destroy_range(b"m", b"n")
        assert others.keys() == []
        store.txn.unsafe_destroy_range(b"b", b"c")
        deleted_by = store.txn.current_timestamp()
        if not is_running:
            others.begin(replace(marker, untouched_until=others.untouched_until))
        assert others.keys() is None
    assert others.untouched_until < deleted_by
    assert "a range delete" in caplog.text


def test_the_search_for_restored_ranges_reads_no_note_of_a_range_delete(store):
    store.txn.run(pytikv.Transaction.put, DELETION_NOTE_PREFIX + b"0", b"no record")
    assert Markers(store, MARKER.spans).restored(store.txn.current_timestamp()) == set()


def test_without_pipelined_transactions_each_portion_is_applied_at_once(store, mirror, monkeypatch, caplog):
    monkeypatch.setattr("pytikv.backup.follow.mirror.flush_portion", failing(UnsupportedByServer("too old")))
    for key in (b"a", b"b"):
        mirror.write(FollowStep([(20, key, b"v")], 10, is_whole=False))
        assert store.txn.snapshot().get(key) == b"v"
    assert caplog.text.count("does not support pipelined transactions") == 1


@pytest.fixture
def follow(store, clock, monkeypatch):
    """Return a function that follows into a log. `steps` gets the start and the options, and stands for the watch."""
    clock.install(following, at=1000)

    def follow(steps, on_progress=None):
        options, since = Follow(), int(store.txn.current_timestamp())
        monkeypatch.setattr(following, "steps_of", lambda watch: steps(since, options))
        follower = following.Follower(store, Scope(), options, Job(1, None, on_progress))
        follower.note.register("id", since, is_new=True)
        follower.follow(start(Files(), ts=since), "id", since)

    return follow


def test_a_log_is_stored_every_five_seconds_and_at_the_end(follow, clock):
    def steps(since, options):
        for second in range(8):
            yield FollowStep([], since + 1 + second)
            clock.sleep(1)

    positions = []
    follow(steps, lambda report: positions.append(report.position))
    assert [position - positions[0] for position in positions] == [0, 0, 0, 0, 0, 5, 5, 5, 7]


def test_a_follower_that_gets_no_further_gives_up_ten_minutes_after_its_stop(follow, clock):
    def steps(since, options):
        for wait_s in (0, 5000):
            clock.sleep(wait_s)
            yield None
        options.stop()
        for wait_s in (0, 599, 1, 1):
            clock.sleep(wait_s)
            yield None

    with pytest.raises(pytikv.DeadlineExceeded, match=r"cannot catch up: \w"):
        follow(steps)
    assert clock.now == 1000 + 5000 + 600


@pytest.mark.parametrize(
    ("error", "attempts"),
    [
        (TikvError("", retryable=True), 2),
        (CommitUndetermined(""), 2),
        (pytikv.SnapshotTooOld(""), 2),
        (RangeChanged(), 1),
    ],
)
def test_a_follower_tries_again_only_after_an_error_that_may_pass(follow, clock, error, attempts):
    began = []

    def steps(since, options):
        began.append(clock.now)
        clock.sleep(600)
        raise error

    with pytest.raises(type(error)):
        follow(steps)
    assert began == [1000, 1602][:attempts]


def test_two_copies_that_follow_are_not_compared_at_once(store):
    for span in (Span("txn", b"a", b"b"), Span("txn", b"b", b"c")):
        marker = replace(MARKER, spans=[span], identity=f"{store.origin.identity} follow", position=5)
        Markers(store, [span]).change(None, Event.CLAIM, marker)
    with (
        pytest.raises(BackupError, match="several copies"),
        comparing.both_sides(store, store, EVERYTHING, None, job()),
    ):
        pass
