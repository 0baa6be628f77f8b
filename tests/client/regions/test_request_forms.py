"""A store gets only the requests that its version has. `tests/support/older_tikv.py` fails a test that breaks this."""

import logging
import re
from typing import Any

import pytest
from typer.testing import CliRunner

import pytikv
from pytikv.client.connections import rpcs
from pytikv.client.regions import features
from pytikv.client.regions.features import Feature
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.pd.state.region_map import RegionMap
from pytikv.tools.cli.app import app
from tests.support import every_call
from tests.support.older_tikv import Later
from tests.support.paths import ROOT

pytestmark = pytest.mark.protobuf_runtime


@pytest.fixture
def place(new_place, monkeypatch):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    return new_place("served v2")


@pytest.fixture
def db(place):
    with place.connect() as client:
        yield client


def send(db, rpc, key, request):
    backend = db._core._backend
    return db._rt.run(send_to_key(backend, rpc, backend.codec.encode_key(key), request, backend.call()))


def leave_pessimistic_locks(db, *keys, ttl_ms=1):
    """Lock keys like a client that then dies. The first is the primary. Return the start_ts."""
    start_ts, encode = db.current_timestamp(), db._core._backend.codec.encode_key
    # The keys may be in different regions, so each gets a request.
    for key in keys:
        request = kvrpcpb.PessimisticLockRequest(
            mutations=[kvrpcpb.Mutation(op=kvrpcpb.PessimisticLock, key=encode(key))],
            primary_lock=encode(keys[0]),
            start_version=start_ts,
            for_update_ts=start_ts,
            lock_ttl=ttl_ms,
        )
        assert not send(db, rpcs.KV_PESSIMISTIC_LOCK, key, request).errors
    return start_ts


def finish_background_work(db):
    backend = db._core._backend
    assert db._rt.run(Background.of(backend).drain(backend.rt.now() + 20))


def warnings_in(caplog, text):
    return [one.getMessage() for one in caplog.records if one.levelno == logging.WARNING and text in one.getMessage()]


# --- requests ---------------------------------------------------------------------------------------------------------


@pytest.mark.tikv(None, "8.5", "7.5", "5.4")
@pytest.mark.parametrize("pessimistic", [False, True])
def test_the_store_survives_a_write_over_the_locks_of_a_dead_client(db, pessimistic):
    leave_pessimistic_locks(db, b"flight", b"meal", b"seat")
    for key in (b"seat", b"meal"):
        db.run(lambda txn, key=key: txn.put(key, b"1"), pessimistic=pessimistic)
        finish_background_work(db)
    assert list(db.snapshot().scan()) == [(b"meal", b"1"), (b"seat", b"1")]


@pytest.mark.long
@pytest.mark.tikv("5.4", "6.5", "7.5")
def test_every_call_sends_only_what_the_release_has(place, db, tikv_profile):
    with place.connect_raw() as kv:
        clients = every_call.Clients(kv, db)
        every_call.run_now(every_call.prepare(clients))
        for call in every_call.CALLS.values():
            every_call.run_now(call(clients))
    finish_background_work(db)
    assert tikv_profile.faults == set()


@pytest.mark.tikv("7.5")
def test_a_rollback_without_keys_is_refused_before_it_is_sent(db):
    request = kvrpcpb.PessimisticRollbackRequest(start_version=1, for_update_ts=1)
    with pytest.raises(pytikv.UnsupportedByServer, match=r"TiKV 7\.5\.7 .* needs TiKV 7\.6\.0"):
        send(db, rpcs.KV_PESSIMISTIC_ROLLBACK, b"k", request)


@pytest.mark.own_server("changes the version of a store in our PD")
def test_a_store_that_was_just_downgraded_gets_no_rollback_without_keys(place, db):
    pd = place.server.server.pd
    pd.put_store(metapb.Store(id=99, address="127.0.0.1:1", version="8.5.7"))
    backend = db._core._backend
    db._rt.run(backend._cluster.stores.refresh_all(backend.rt.now() + 20))
    pd.put_store(metapb.Store(id=99, address="127.0.0.1:1", version="7.5.7"))
    assert backend.supports(Feature.REGION_ROLLBACK)
    request = kvrpcpb.PessimisticRollbackRequest(start_version=1, for_update_ts=1)
    with pytest.raises(pytikv.UnsupportedByServer, match=r"TiKV 7\.5\.7"):
        send(db, rpcs.KV_PESSIMISTIC_ROLLBACK, b"k", request)


@pytest.mark.tikv("5.4")
def test_an_isolation_level_that_the_store_cannot_parse_is_refused(db):
    snapshot = db.snapshot(isolation="RCCheckTS")
    for read in (lambda: snapshot.get(b"k"), lambda: snapshot.batch_get([b"k", b"l"]), lambda: list(snapshot.scan())):
        with pytest.raises(pytikv.UnsupportedByServer, match="RCCheckTS"):
            read()


@pytest.mark.tikv("7.5")
@pytest.mark.parametrize(
    ("rpc", "fields", "fault"),
    [
        (rpcs.KV_PESSIMISTIC_ROLLBACK, {}, "crashes on a PessimisticRollback without keys"),
        (rpcs.KV_PESSIMISTIC_LOCK, {"mutations": [{"op": kvrpcpb.SharedPessimisticLock}]}, "Op.SharedPessimisticLock"),
    ],
    ids=["crash", "enum"],
)
def test_the_older_server_notices_a_client_that_ignores_its_version(db, tikv_profile, monkeypatch, rpc, fields, fault):
    monkeypatch.setattr(Feature, "is_missing_in", lambda *_: False)
    kind = getattr(kvrpcpb, rpc.response.__name__.replace("Response", "Request"))
    send(db, rpc, b"k", kind(start_version=1, for_update_ts=1, **fields))
    assert fault in tikv_profile.faults.pop()


# --- versions ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("feature", Feature)
@pytest.mark.parametrize("version", ["", "unknown", "8"])
def test_an_unknown_version_counts_as_the_oldest(feature, version):
    assert feature.is_missing_in(version, "")


@pytest.mark.own_server("adds a store to our PD")
@pytest.mark.parametrize(("version", "is_refused"), [("8.5.7", False), ("7.5.7", True), ("", True)])
def test_pd_is_asked_about_a_store_that_has_just_joined(place, db, version, is_refused):
    place.server.server.pd.put_store(metapb.Store(id=99, address="127.0.0.1:1", version=version))
    backend = db._core._backend
    stores = backend._cluster.stores
    # A region with a peer there makes the store known by its id alone.
    stores.entry(99)
    assert not backend.supports(Feature.PIPELINED)
    requirement = Feature.PIPELINED.require(stores, backend.rt.now() + 20)
    if is_refused:
        with pytest.raises(pytikv.UnsupportedByServer, match=f"TiKV {version or 'of unknown version'} at 127.0.0.1:1"):
            db._rt.run(requirement)
    else:
        db._rt.run(requirement)
        assert backend.supports(Feature.PIPELINED)


@pytest.mark.tikv("5.4", "6.1", "6.5", None)
def test_an_untested_version_connects_with_one_warning(place, tikv_profile, caplog):
    with place.connect() as db:
        db.run(lambda txn: txn.put(b"k", b"v"))
        assert db.with_options(timeout=30).snapshot().get(b"k") == b"v"
    expected = []
    if tikv_profile is not None and tikv_profile.release < "6.5":
        expected = [f"pytikv is untested on TiKV {tikv_profile.version}: use 6.5 or later"]
    assert warnings_in(caplog, "untested") == expected


@pytest.mark.own_server("imitates a release")
@pytest.mark.tikv("6.1", "6.5")
def test_doctor_reports_an_untested_version(place, tikv_profile):
    output = CliRunner().invoke(app, ["doctor", "--url", place.url]).output
    assert "6." in output
    assert ("6.1.7, use 6.5 or later" in output) is (tikv_profile.release == "6.1"), output


def table_after(heading):
    """Return the cells of the first table below a heading of versions.md."""
    text = (ROOT / "docs/reference/versions.md").read_text().partition(f"{heading}\n")[2]
    rows = re.search(r"(^\|.*\n)+", text, re.MULTILINE)[0].splitlines()[2:]
    return [[cell.strip().replace("`", "") for cell in row.strip("|").split("|")] for row in rows]


def test_the_docs_list_each_feature_with_its_first_version():
    documented = [(since, title) for since, title, _ in table_after("## Features of later versions")]
    assert sorted(documented) == sorted((one.since.removesuffix(".0"), one.title) for one in Feature)


def test_the_docs_name_the_oldest_tested_version():
    assert f"written for TiKV {features.OLDEST_TESTED} to " in (ROOT / "docs/reference/versions.md").read_text()
    assert any(row[0].startswith(features.OLDEST_TESTED) for row in table_after("## What this release was tested on"))


def test_the_docs_list_the_versions_that_a_watch_can_crash():
    documented = " ".join(row[0] for row in table_after("## Versions that a watch can crash"))
    ends = {".".join(map(str, end)) for span in features._CRASHED_BY_WATCH for end in span if end}
    assert set(re.findall(r"\d+\.\d+\.\d+(?!-)", documented)) == ends


# --- locks that a store does not list ---------------------------------------------------------------------------------


@pytest.mark.tikv(None, "7.5")
@pytest.mark.needs(Later("6.6.0", "keyspaces; a cluster that is wiped between tests keeps no locks in memory"))
def test_pessimistic_locks_are_listed_or_a_warning_says_why_not(db, tikv_has, caplog):
    leave_pessimistic_locks(db, b"a", b"b")
    is_listed = tikv_has(Feature.LISTED_PESSIMISTIC_LOCKS)
    assert [lock.key for lock in db.list_locks()] == ([b"a", b"b"] if is_listed else [])
    assert db.resolve_locks().items == (2 if is_listed else 0)
    assert len(warnings_in(caplog, "cannot see pessimistic locks")) == (0 if is_listed else 2)


@pytest.mark.tikv(None, "7.5")
def test_gc_is_safe_whether_or_not_it_finds_pessimistic_locks(db):
    db.run(lambda txn: txn.batch_put({b"idle": b"old", b"seat": b"old"}))
    # A transaction locks two keys and commits only its primary. Later writes let gc remove the record of that commit.
    start_ts = leave_pessimistic_locks(db, b"flight", b"seat")
    flight = db._core._backend.codec.encode_key(b"flight")
    commit = kvrpcpb.PrewriteRequest(
        mutations=[kvrpcpb.Mutation(key=flight, value=b"first")],
        pessimistic_actions=[kvrpcpb.PrewriteRequest.DO_PESSIMISTIC_CHECK],
        primary_lock=flight,
        start_version=start_ts,
        for_update_ts=start_ts,
        try_one_pc=True,
    )
    assert send(db, rpcs.KV_PREWRITE, b"flight", commit).one_pc_commit_ts
    db.run(lambda txn: txn.put(b"flight", b"second"))
    idle = db.begin(pessimistic=True)
    idle.put(b"idle", b"too late")

    assert db.gc(0).safe_point > idle.start_ts

    with pytest.raises(pytikv.SnapshotTooOld):
        idle.commit()
    assert dict(db.snapshot().scan()) == {b"flight": b"second", b"idle": b"old", b"seat": b"old"}
    db.run(lambda txn: txn.batch_put({b"idle": b"new", b"seat": b"new"}))
    assert dict(db.snapshot().scan()) == {b"flight": b"second", b"idle": b"new", b"seat": b"new"}


# --- scattering -------------------------------------------------------------------------------------------------------


@pytest.mark.own_server("hides a region from our PD")
@pytest.mark.tikv(None, "7.5")
def test_scattering_waits_until_pd_knows_the_new_region(db, monkeypatch):
    (made,) = db.split([b"m"])
    get, hidden = RegionMap.get, [made, made]

    def get_late(tree: Any, region_id: int) -> Any:
        if region_id in hidden:
            hidden.remove(region_id)
            return None
        return get(tree, region_id)

    monkeypatch.setattr(RegionMap, "get", get_late)
    db.scatter([made], wait=True)
    assert not hidden


@pytest.mark.own_server("changes the responses of our PD")
def test_a_warning_counts_the_regions_that_pd_declines_to_scatter(db, monkeypatch, caplog):
    shares = iter([0, 100, 0])
    monkeypatch.setattr("pytikv.server.pd.region_service._scatter", lambda *_: (next(shares), []))
    assert len(db.split([b"a", b"b", b"c"], scatter=True, wait=True)) == 3
    (warning,) = warnings_in(caplog, "scatter")
    assert warning.startswith("PD has not moved 2 of 3 regions")
