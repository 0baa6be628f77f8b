"""The steps that change a catalog row, and the jobs whose work another program changes meanwhile."""

import base64
import contextlib
import json

import pytest

from pytikv import deadline
from pytikv.client.txn.for_tables.access import backend_of, conditions_of, core_of, now_ts
from pytikv.client.unfinished import RESERVED_PREFIX
from pytikv.errors import CommitUndetermined, DeadlineExceeded, TransactionAborted, WriteConflict
from pytikv.model import SchemaError
from pytikv.model.schema.catalog.followed import is_followed
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.transitions import Transitions
from pytikv.model.storage.dispatch import in_client
from pytikv.model.upkeep.table_job import require
from tests.support.direct_writes import write_pairs, write_row_only
from tests.support.dropped_tables import drop_stored_table
from tests.support.expiry import Clock
from tests.support.table_parts import catalog_key_of, catalog_of, row_pairs_of, store_schema, writing_catalog_of
from tests.support.user_releases import CENTS, NAME, edit_catalog, filled, release


@pytest.fixture
def place(new_place):
    return new_place()


@pytest.fixture
def db(place):
    with place.connect() as client:
        yield client


@pytest.fixture
def other(place):
    """A second client, which the callbacks of the first one may use."""
    with place.connect() as client:
        yield client


def catalog(db, table):
    return json.loads(db.snapshot().get(catalog_key_of(table)))


def test_a_view_holds_below_the_end_of_its_lease_unless_it_is_revoked(db):
    async def check(core):
        backend, leases = backend_of(core), Leases(b"key")
        assert (leases.cached(0), leases.recent(backend)) == (None, None)
        view = await leases.read(backend)
        assert (leases.cached(view.until - 1), leases.cached(view.until)) == (view, None)
        assert await leases.view(backend, view.until - 1) is view
        leases.revoke()
        assert (leases.cached(0), leases.recent(backend)) == (None, None)

    in_client(db, check)


def test_an_index_becomes_ready_only_in_the_period_that_its_build_began(db):
    filled(db, release(NAME), 1)
    table = release(NAME, index=["name"])

    async def check(core):
        steps = Transitions(catalog_of(table).declaration, backend_of(core))
        first = await steps.begin(["name"])
        assert await steps.begin(["name"]) == first
        assert not await steps.finish(first, if_empty=True)
        await steps.retire(lambda row: ["name"])
        second = await steps.begin(["name"])
        assert (await steps.finish(first), await steps.finish(second)) == (False, True)
        assert await steps.begin(["name"]) == {}

    in_client(db, check)
    assert "outdated" not in catalog(db, table)


def test_a_step_is_refused_only_by_the_newest_catalog_row(db):
    table = filled(db, release(), 1)
    edit_catalog(db, table, lambda row: row.update(work={"mine": "00"}))

    def step(work):
        in_client(
            db,
            lambda core: core.run(
                lambda txn: require(catalog_of(table), txn, lambda row: work in row.work), attempts=1
            ),
        )

    step("mine")
    with pytest.raises(TransactionAborted, match="build again"):
        step("another")


def test_a_build_fails_if_its_index_is_dropped_after_the_last_step(db, other):
    old, new = filled(db, release(NAME), 1), release(NAME, index=["name"])
    with pytest.raises(SchemaError, match="was not built, because another process changed it"):
        new.build_index(db, "name", on_progress=lambda _: old.drop_index(other, "name"))
    assert (new.index_states(db), old.index_states(db)) == ({"name": "missing"}, {})


def test_a_build_that_another_one_overtakes_leaves_no_position(db, other):
    filled(db, release(NAME), 6)
    new = release(NAME, index=["name"])
    done = new.build_index(db, "name", batch=2, on_progress=lambda _: new.build_index(other, "name"))
    assert (done.rows, done.changed, new.select(name="").count(db), catalog(db, new)["work"]) == (2, 2, 6, {})
    again = new.build_index(db, "name")
    assert (again.rows, again.changed, again.position) == (0, 0, None)


def test_a_drop_stops_if_another_program_builds_the_index(db, other):
    indexed = filled(db, release(NAME, index=["name"]), 4)
    with pytest.raises(SchemaError, match="another process is building it"):
        release(NAME).drop_index(db, "name", batch=2, on_progress=lambda _: indexed.build_index(other, "name"))
    assert indexed.select(name="").count(db) == 4


def test_a_table_that_gets_a_row_during_its_drop_keeps_all_of_that_row(db, other):
    table = filled(db, release(NAME, groups={"large": ["name"]}), 1)
    with pytest.raises(SchemaError, match="a process used it meanwhile"):
        drop_stored_table(db, table, lambda _: table.put(other, table.cls(7, "Ann")))
    assert table.select().all(db) == [table.cls(7, "Ann")]


def test_only_the_ranges_in_the_marker_of_a_follower_are_followed(db):
    def marker(start, end, follows):
        span = {"start": base64.b64encode(start).decode(), "end": base64.b64encode(end).decode()}
        return json.dumps({"follows": follows, "spans": [span]}).encode()

    async def followed(core):
        backend = backend_of(core)
        return [key for key in "abcdef" if await is_followed(backend, key.encode(), await now_ts(backend))]

    markers = [b"{", b"[]", b"{}", marker(b"a", b"z", False), marker(b"b", b"d", True), marker(b"e", b"", True)]
    db.run(lambda txn: txn.batch_put({RESERVED_PREFIX + b"%d" % at: one for at, one in enumerate(markers)}))
    assert in_client(db, followed) == ["b", "c", "e", "f"]


def steps_of(db, table):
    return Transitions(catalog_of(table).declaration, backend_of(core_of(db)))


def leases_of(db, table):
    return Leases.of(backend_of(core_of(db)), catalog_key_of(table))


def during_the_next_wait(monkeypatch, action):
    """Let another program act while a step waits for the leases."""
    wait_for_expiry = Leases.wait_for_expiry

    async def wait(*arguments):
        monkeypatch.setattr(Leases, "wait_for_expiry", wait_for_expiry)
        await action()
        await wait_for_expiry(*arguments)

    monkeypatch.setattr(Leases, "wait_for_expiry", wait)


def test_a_change_locks_from_its_third_attempt_and_gives_up_after_twenty(db):
    steps, locked = steps_of(db, filled(db, release(), 1)), []

    async def lose(txn, row):
        locked.append(txn.is_pessimistic)
        raise [TransactionAborted, CommitUndetermined, WriteConflict][len(locked) % 3]("planted")

    with pytest.raises(WriteConflict):
        in_client(db, lambda _: steps.change(lose))
    assert locked == [False] * 2 + [True] * 18


def test_a_change_revokes_the_view_only_if_the_row_may_differ(db):
    table = filled(db, release(), 1)

    async def is_kept(core, *errors):
        left, leases = list(errors), leases_of(db, table)

        def choose_nothing(row):
            if left:
                raise left.pop()
            return []

        await leases.read(backend_of(core))
        with contextlib.suppress(KeyError):
            await steps_of(db, table).retire(choose_nothing)
        return leases.cached(0) is not None

    assert in_client(db, is_kept)
    assert in_client(db, is_kept, KeyError())
    assert not in_client(db, is_kept, WriteConflict("another was faster"))


def test_an_index_that_is_built_again_while_it_leaves_stays_ready(db, monkeypatch):
    table = filled(db, release(NAME, index=["name"]), 1)
    during_the_next_wait(monkeypatch, lambda: table.build_index(core_of(db), "name"))
    in_client(db, lambda _: steps_of(db, table).retire(lambda row: ["name"]))
    assert table.index_states(db) == {"name": "ready"}


def test_a_new_index_of_an_empty_table_needs_a_build_if_a_row_arrives_meanwhile(db, monkeypatch):
    old = filled(db, release(NAME), 1)
    old.truncate(db)
    pairs = row_pairs_of(old, old.cls(1))
    during_the_next_wait(monkeypatch, lambda: core_of(db).run(lambda txn: txn.batch_put(pairs)))
    new = release(NAME, index=["name"])
    store_schema(db, new)
    assert new.index_states(db) == {"name": "building"}


def test_a_drop_gives_the_catalog_back_to_a_row_that_was_written_under_a_lease(db, monkeypatch):
    table = filled(db, release(), 1)
    before, pairs = list(db.snapshot().scan()), row_pairs_of(table, table.cls(0))
    during_the_next_wait(monkeypatch, lambda: core_of(db).run(lambda txn: txn.batch_put(pairs)))
    with pytest.raises(SchemaError, match="a process used it meanwhile"):
        drop_stored_table(db, table)
    assert list(db.snapshot().scan()) == before


def test_a_drop_takes_the_indexes_out_of_use_first_and_leaves_no_key(db, other):
    table, seen = filled(db, release(NAME, index=["name"]), 2), []
    assert drop_stored_table(db, table, lambda _: seen.append(catalog(other, table))) == 2
    assert seen[0]["indexes"] == {"name": "missing"}
    assert (list(db.snapshot().scan()), drop_stored_table(db, table)) == ([], None)
    write_row_only(db, table, 1)
    assert drop_stored_table(db, table) == 1
    store_schema(db, table)
    assert drop_stored_table(db, table) == 0


@pytest.mark.own_server("only an embedded store waits for running commits")
def test_the_wait_for_a_running_commit_ends_at_the_deadline(db):
    table = filled(db, release(), 1)

    async def check(core):
        backend, leases = backend_of(core), leases_of(db, table)
        async with core.begin() as txn:
            await table.put(txn, table.cls(1))
            (guard,) = conditions_of(txn).values()
            assert (guard.begin_commit(), guard.holds_until()) == (True, leases.cached(0).until)
            with pytest.raises(DeadlineExceeded, match="no row was written, try again"), deadline(0):
                await leases.wait_for_expiry(backend)
            assert (guard.begin_commit(), guard.holds_until()) == (False, 0)
            guard.end_commit()
            with deadline(0):
                await leases.wait_for_expiry(backend)

    in_client(db, check)


@pytest.mark.own_server("it checks the length of the lease, which tests on real TiKV shorten")
def test_a_view_is_recent_for_two_seconds_unless_the_clock_goes_back(db, monkeypatch):
    async def check(core):
        backend, leases = backend_of(core), Leases(b"key")
        start = now = float(int(backend.rt.now()))
        with monkeypatch.context() as patch:
            patch.setattr(backend.rt, "now", lambda: now)
            await leases.read(backend)
            for age_s, is_recent in [(-0.5, False), (0, True), (1.99, True), (2, False)]:
                now = start + age_s
                assert (leases.recent(backend) is not None) == is_recent

    in_client(db, check)


def test_a_shared_read_is_repeated_if_its_view_has_ended_or_was_revoked(db, monkeypatch):
    async def check(core):
        backend, leases = backend_of(core), Leases(b"key")
        early = await leases.read(backend)

        async def join_the_early_read(*_):
            return early

        monkeypatch.setattr("pytikv.model.schema.catalog.leases.share", join_the_early_read)
        assert await leases.view(backend, early.until) is not early
        leases.revoke()
        assert await leases.view(backend, 0) is not early

    in_client(db, check)


@pytest.mark.parametrize(
    ("keys", "has_entries", "state"), [("text", True, "ready"), ("tuple", True, "ready"), ("tuple", False, "unbuilt")]
)
def test_rows_without_a_catalog_have_their_indexes_with_text_keys_or_all_entries(db, keys, has_entries, state):
    table = release(NAME, index=["name"], keys=keys)
    writer = table if has_entries else release(NAME, keys=keys)
    write_pairs(db, row_pairs_of(writer, writer.cls(1)))
    assert table.index_report(db)["name"].state == state
    table.put(db, table.cls(2))
    assert (table.index_report(db)["name"].state, catalog(db, table).get("versions")) == (state, None)
    assert release(NAME, index=["id"], keys=keys).index_report(db)["id"].state == "unbuilt"


def test_a_writer_maintains_the_indexes_that_it_does_not_declare(db):
    full = filled(db, release(NAME, CENTS, index=["name", "cents"]), 1, cents=7)
    filled(db, release(NAME), 2, name="Ann")
    assert (full.select(name="Ann").count(db), full.select(cents=7).count(db), full.check(db).problems) == (2, 1, [])


def test_a_reader_looks_again_before_it_refuses_an_index(db):
    filled(db, release(NAME), 1)
    table = release(NAME, index=["name"])
    filled(db, table, 1)
    assert table.index_states(db) == {"name": "missing"}
    edit_catalog(db, table, lambda row: row["indexes"].update(name="ready"))
    assert table.select(name="Ann").count(db) == 0


def test_an_index_serves_snapshots_from_the_timestamp_at_which_it_was_complete(db):
    empty = db.current_timestamp()
    filled(db, release(NAME), 1)
    table = release(NAME, index=["name"])
    table.build_index(db, "name")
    since = catalog(db, table)["since"]["name"]
    assert [table.select(name="").count(db.snapshot(ts)) for ts in (empty, since)] == [0, 1]
    with pytest.raises(SchemaError, match="was built after"):
        table.select(name="").count(db.snapshot(since - 1))


@pytest.mark.own_server("stops PD's clock")
def test_only_the_first_write_of_a_lease_reads_the_catalog(db):
    clock = Clock(db)
    filled(db, release(NAME), 1)
    for table in (release(NAME), release(NAME, index=["name"])):
        filled(db, table, 1)
        bound = in_client(db, lambda core, table: writing_catalog_of(table, core.snapshot()), table)
        for seconds, is_known in [(1.5, True), (1, False)]:
            clock.now += seconds
            with db.begin() as txn:
                assert (bound.known_write_plan(core_of(txn)) is not None) == is_known
