"""Without any option, a restore, a backup and `connect` never take a part of the data for all of it."""

import asyncio
import json
import pickle
import random
import re

import pytest

import pytikv
from pytikv.backup import BackupError, VerifyFailed, backup, copy, restore, unfinished, verify
from pytikv.backup.folder import log_reader, overlays
from pytikv.backup.markers import Unfinished
from pytikv.backup.spans import Span
from pytikv.client import unfinished as markers
from pytikv.client.requests import peek
from pytikv.jobs import RestoreUnfinished, engine
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.backup.following import at_once, running
from tests.backup.running import command
from tests.support.executors import Elsewhere

pytestmark = pytest.mark.usefixtures("small_parts", "no_waits")

CLIENTS = {"txn": pytikv.TransactionClient, "raw": pytikv.RawClient}


class Pickling(Elsewhere):
    def submit(self, function, /, *args):
        return super().submit(function, *pickle.loads(pickle.dumps(args)))


def stale_at_first(send, times):
    """Return a `peek._send` whose first responses say that the region has split."""
    responses = [kvrpcpb.BatchGetResponse(region_error={"epoch_not_match": {}})] * times

    async def stale(*arguments, **options):
        return responses.pop() if responses else await send(*arguments, **options)

    return stale


def log_more(data, source, folder, pairs):
    data.put(source, pairs)
    backup(source, folder, follow=at_once())
    return data.txn(source)


@pytest.fixture
def logged(data, folder):
    source = data.filled(txn=60, raw=0)
    backup(source, folder, follow=at_once())
    return source


def interrupt(data, function, *arguments, **options):
    with pytest.raises(KeyboardInterrupt):
        function(*arguments, on_progress=data.stop_after(1), **options)


def refused_kinds(url):
    refused = set()
    for kind, client_type in CLIENTS.items():
        try:
            client_type.connect(url).close()
        except RestoreUnfinished:
            refused.add(kind)
    return refused


def test_restore_and_verify_go_to_the_end_of_the_log(data, folder, logged):
    saved, latest = data.txn(logged), log_more(data, logged, folder, {b"new": b"1", b"key_0001": None})
    whole, alone = data.new(), data.new()
    restore(folder, whole)
    restore(folder, alone, to="backup")
    assert (data.txn(whole), data.txn(alone)) == (latest, saved)
    verify(folder, whole)
    verify(folder, logged, same_ts=True)
    verify(folder, alone, to="backup")
    with pytest.raises(VerifyFailed) as failure:
        verify(folder, alone)
    assert re.search(r"the end of the backup's log, \d+ \(\d{4}-.*--to", failure.value.__notes__[0])


def test_a_restore_into_the_logged_keyspace_needs_a_moment(data, folder, logged):
    saved, after_accident = data.txn(logged), log_more(data, logged, folder, {b"key_0001": None})
    with pytest.raises(BackupError, match="choose the moment with --to"):
        restore(folder, logged, replace=True)
    assert data.txn(logged) == after_accident
    interrupt(data, restore, folder, logged, replace=True, to="backup")
    restore(folder, logged)
    assert data.txn(logged) == saved


@pytest.mark.parametrize("how", [None, "latest", "backup", "timestamp"])
def test_an_unfinished_restore_keeps_its_moment(data, folder, logged, how):
    saved, middle = data.txn(logged), log_more(data, logged, folder, {b"z": b"1"})
    target = data.new()
    interrupt(data, restore, folder, target, to=verify(folder).position if how == "timestamp" else how)
    log_more(data, logged, folder, {b"z": b"2"})
    assert restore(folder, target).continued
    assert data.txn(target) == (saved if how == "backup" else middle)


def test_workers_get_small_shares_of_a_log_that_is_read_once(data, keyspaces, folder, logged, monkeypatch):
    def read(log, *arguments):
        readings.append(log)
        return read_log(log, *arguments)

    def reduce(share):
        sizes.append(sum(len(key) + len(value or b"") for key, value in share))
        return reduce_share(share)

    rng = random.Random(1)
    changes = {b"key_%04d" % rng.randrange(200): rng.choice([None, b"", rng.randbytes(50)]) for _ in range(150)}
    latest, target = log_more(data, logged, folder, changes), keyspaces()
    readings, sizes, read_log, reduce_share = [], [], log_reader.Log.read, overlays.SpanChanges.__reduce__
    monkeypatch.setattr(log_reader.Log, "read", read)
    monkeypatch.setattr(overlays.SpanChanges, "__reduce__", reduce)
    monkeypatch.setattr(engine, "SLICE_S", 0)
    data.put(target, {b"in the way": b"1"})
    restore(folder, target, replace=True, executor=Pickling())
    assert data.txn(target) == latest
    assert len(readings) == 1
    assert max(sizes) < 700 < sum(sizes) / 3


@pytest.mark.parametrize("function", [backup, copy])
def test_with_api_v1_raw_keys_are_left_out_only_on_request(data, tmp_path, function):
    def destination(name):
        return tmp_path / name if function is backup else data.new()

    source = data.new("api_version=1")
    data.put(source, {b"long": b"x" * 1000})
    with pytikv.connect(source) as db, pytikv.RawClient.connect(source) as kv:
        assert function(db, destination("pure")).pairs == 1
        kv.put(b"settings", b"dark")
        with pytest.raises(BackupError, match="raw keys such as b'settings'"):
            function(db, destination("mixed"))
        assert function(db, destination("range"), prefix=b"l").pairs == 1
        assert function(db, destination("named"), kind="txn").pairs == 1


def test_connect_reads_the_keys_that_markers_have():
    def key(*kinds):
        return Unfinished("restore", "", [Span(kind, b"", b"") for kind in kinds], "").key

    assert (key("txn"), key("raw"), key("txn", "raw")) == (markers.TXN_MARKER, markers.RAW_MARKER, markers.BOTH_MARKER)


@pytest.mark.parametrize("is_served", [False, True])
@pytest.mark.parametrize(
    ("scope", "refused"),
    [({}, {"txn", "raw"}), ({"kind": "txn"}, {"txn"}), ({"kind": "raw"}, {"raw"}), ({"prefix": b"key"}, set())],
)
def test_connect_refuses_the_kinds_of_an_unfinished_whole_restore(data, keyspaces, folder, is_served, scope, refused):
    backup(data.filled(txn=40, raw=40), folder)
    target = keyspaces() if is_served else data.new()
    interrupt(data, restore, folder, target, **scope)
    assert refused_kinds(target) == refused
    restore(folder, target, **scope)
    assert not refused_kinds(target)


@pytest.mark.parametrize("place", ["embedded v1", "served v1"])
@pytest.mark.parametrize("kind", ["txn", "raw"])
def test_connect_refuses_with_api_v1(data, new_place, place, kind):
    target = new_place(place).url
    interrupt(data, copy, data.filled(txn=40, raw=40), target, kind=kind)
    with pytest.raises(RestoreUnfinished, match="unfinished copy"):
        CLIENTS[kind].connect(target)
    command("restore", "--give-up", "--url", target)
    CLIENTS[kind].connect(target).close()


def test_who_connects_during_a_restore_and_after_giving_up(data, keyspaces, folder, tmp_path, monkeypatch):
    async def connect():
        async with pytikv.connect_async(target):
            pass

    async def fail(*arguments, **options):
        raise pytikv.ConnectionFailed("the store is down")

    backup(data.filled(txn=40, raw=0), folder)
    target = keyspaces()
    interrupt(data, restore, folder, target)
    with pytest.raises(RestoreUnfinished, match="--give-up"):
        asyncio.run(connect())
    with pytest.warns(UserWarning, match="only a part"):
        pytikv.connect(target, strict=False).close()
    command("jobs", "ls", "--url", target)
    with monkeypatch.context() as patch:
        patch.setattr(peek, "_send", fail)
        assert not refused_kinds(target)
    with monkeypatch.context() as patch:
        patch.setattr(peek, "_send", stale_at_first(peek._send, 6))
        patch.setattr(peek, "_PAUSE_S", 0.001)
        patch.setattr(peek, "_PATIENCE_S", 60.0)
        with pytest.raises(RestoreUnfinished):
            asyncio.run(connect())

    written = {key: value for key, value in data.txn(target).items() if not key.startswith(markers.RESERVED_PREFIX)}
    assert "leave out the folder" in command("restore", tmp_path, "--give-up", "--url", target, code=1).stderr
    [given_up] = json.loads(command("restore", folder, "--give-up", "--url", target, "--json").stdout)["given_up"]
    assert str(folder) in given_up
    assert not unfinished(target)
    assert data.txn(target) == written != {}
    asyncio.run(connect())


def test_a_standby_connects_and_is_not_given_up(data):
    source, standby = data.filled(txn=5, raw=0), data.new()
    with running(copy, source, standby):
        assert not refused_kinds(standby)
    assert "is a standby" in command("restore", "--give-up", "--url", standby, code=1).stderr
    assert unfinished(standby)


def test_a_log_that_ends_during_a_restore_needs_a_moment(data, folder, logged, tmp_path):
    saved, target = data.txn(logged), data.new()
    backup(logged, tmp_path / "other")
    interrupt(data, restore, tmp_path / "other", logged, prefix=b"key", replace=True)
    backup(logged, folder, follow=at_once())
    with pytest.raises(BackupError, match="ends in the middle of a restore") as caught:
        restore(folder, target)
    restore(folder, target, to=int(re.search(r"--to (\d+)", str(caught.value))[1]))
    assert data.txn(target) == saved
