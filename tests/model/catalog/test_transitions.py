"""The steps that change a catalog row, and the jobs whose work another program changes meanwhile."""

import base64
import json

import pytest

from pytikv.client.txn.access import backend_of, now_ts
from pytikv.client.txn.restores import RESERVED_PREFIX
from pytikv.errors import TransactionAborted
from pytikv.model import SchemaError
from pytikv.model.catalog.followed import is_followed
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.transitions import Transitions
from pytikv.model.dispatch import in_client
from pytikv.model.schema.dropping import drop_table
from pytikv.model.schema.table_job import require
from tests.model.catalog.test_memory import NAME, edit_catalog, filled, release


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
    return json.loads(db.snapshot().get(table.rows.catalog.key))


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
        steps = Transitions(table.rows.catalog.declaration, backend_of(core))
        first = await steps.begin(["name"])
        assert await steps.begin(["name"]) == first
        assert not await steps.finish(first, if_empty=True)
        await steps.retire(lambda row: {"name": ""})
        second = await steps.begin(["name"])
        assert (await steps.finish(first), await steps.finish(second)) == (False, True)
        assert await steps.begin(["name"]) == {}

    in_client(db, check)
    assert "outdated" not in catalog(db, table)


def test_a_request_for_notes_keeps_its_time_until_a_migration_has_reached_its_version(db):
    filled(db, release(), 1)
    second, third = (release(version=version, upgrade={version - 1: dict}) for version in (2, 3))

    def ask(table):
        in_client(db, lambda core: Transitions(table.rows.catalog.declaration, backend_of(core)).ask_for_notes())
        return catalog(db, table)["noted"]

    assert ask(second)["2"] == ask(second)["2"] > 0
    assert ask(third).keys() == {"2", "3"}
    second.migrate(db)
    assert catalog(db, second)["noted"].keys() == {"3"}


def test_a_step_is_refused_only_by_the_newest_catalog_row(db):
    table = filled(db, release(), 1)
    edit_catalog(db, table, lambda row: row.update(work={"mine": "00"}))

    def step(work):
        in_client(
            db,
            lambda core: core.run(
                lambda txn: require(table.rows.catalog, txn, lambda row: work in row.work), attempts=1
            ),
        )

    step("mine")
    with pytest.raises(TransactionAborted, match="build again"):
        step("another")


def test_a_build_fails_if_its_index_is_dropped_after_the_last_step(db, other):
    old, new = filled(db, release(NAME), 1), release(NAME, index=["name"])
    with pytest.raises(SchemaError, match="was not built, because another program changed it"):
        new.build_index(db, "name", on_progress=lambda _: old.drop_index(other, "name"))
    assert (new.index_states(db), old.index_states(db)) == ({"name": "missing"}, {})


def test_a_build_that_another_one_overtakes_leaves_no_position(db, other):
    filled(db, release(NAME), 6)
    new = release(NAME, index=["name"])
    done = new.build_index(db, "name", batch=2, on_progress=lambda _: new.build_index(other, "name"))
    assert (done.rows, done.changed, new.count(db, name=""), catalog(db, new)["work"]) == (6, 2, 6, {})
    again = new.build_index(db, "name")
    assert (again.rows, again.changed, again.position) == (0, 0, None)


def test_a_drop_stops_if_another_program_builds_the_index(db, other):
    indexed = filled(db, release(NAME, index=["name"]), 4)
    with pytest.raises(SchemaError, match="another program builds it"):
        release(NAME).drop_index(db, "name", batch=2, on_progress=lambda _: indexed.build_index(other, "name"))
    assert indexed.count(db, name="") == 4


def test_a_migration_leaves_no_mark_and_no_position_if_an_older_release_writes(db, other):
    old, new = filled(db, release(), 4), release(version=2, upgrade={1: dict})
    writes = [old.cls(0)]
    new.migrate(db, batch=2, on_progress=lambda _: writes and old.put(other, writes.pop()))
    assert (catalog(db, new)["versions"]["2"], catalog(db, new)["work"]) == ("missing", {})


def test_a_table_that_gets_a_row_during_its_drop_keeps_all_of_that_row(db, other):
    table = filled(db, release(NAME, groups={"large": ["name"]}), 1)
    with pytest.raises(SchemaError, match="a program used it meanwhile"):
        in_client(db, drop_table, table.rows, lambda _: table.put(other, table.cls(7, "Ann")))
    assert list(table.query(db)) == [table.cls(7, "Ann")]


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
