"""Stores with data, and small parts, so that a few pairs make many files."""

import dataclasses
import itertools
import math
import os

import pytest

import pytikv
from pytikv.backup.follow import following, log_writer, mirror, steps
from pytikv.backup.format import parts
from pytikv.backup.store import writer
from pytikv.client.handover import connect_for_admin, put_all, watch_log
from pytikv.embedded import feeds
from pytikv.server.feed.hub import FeedSettings
from pytikv.server.feed.local import LocalSource
from tests.backup.following import unwitnessed


@pytest.fixture(autouse=True)
def no_way_to_aws(monkeypatch):
    """Libraries for S3 must never ask the metadata service."""
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture(autouse=True)
def no_waits_for_disks_and_feeds(monkeypatch):
    """No test cuts the power, and those about syncing bring their own `fsync`."""
    monkeypatch.setattr(os, "fsync", os.fstat)
    monkeypatch.setattr(feeds, "SETTINGS", dataclasses.replace(feeds.SETTINGS, min_ts_interval_s=0.01))


@pytest.fixture(autouse=True)
def no_quiet_time(monkeypatch):
    """A copy waits for forgotten writers, which only the tests of that wait have."""
    monkeypatch.setattr(mirror, "QUIET_S", 0.0)


@pytest.fixture(autouse=True)
def only_sources_are_witnessed(monkeypatch, witness):
    """The witness of watches takes all watched stores for one cluster, but a copy also watches its target."""
    sources, targets, ignored = set(), set(), set()
    subscribe, follow = LocalSource.subscribe, witness._follow

    def watch_source(db, *arguments, **options):
        sources.add(db.cluster_id)
        return watch_log(db, *arguments, **options)

    def watch_target(db, *arguments, **options):
        targets.add(db.cluster_id)
        return unwitnessed(watch_log(db, *arguments, **options))

    def note_engine(store, subscription):
        if store.cluster_id in targets - sources:
            ignored.add(store._engine)
        subscribe(store, subscription)

    monkeypatch.setattr(following, "watch_log", watch_source)
    monkeypatch.setattr(mirror, "watch_log", watch_target)
    monkeypatch.setattr(LocalSource, "subscribe", note_engine)
    monkeypatch.setattr(witness, "_follow", lambda engine: engine in ignored or follow(engine))


def make_parts_small(monkeypatch):
    monkeypatch.setattr(parts, "PART_BYTES", 600)
    monkeypatch.setattr(parts, "BLOCK_PAIRS", 16)
    monkeypatch.setattr(parts, "STEP_PAIRS", 16)
    monkeypatch.setattr(writer, "SAVE_EVERY_S", 0)


@pytest.fixture
def small_parts(monkeypatch):
    make_parts_small(monkeypatch)


@pytest.fixture
def no_waits(monkeypatch):
    monkeypatch.setattr(steps, "WAIT_S", 0.01)
    monkeypatch.setattr(mirror, "_WAIT_S", 0.005)
    monkeypatch.setattr(log_writer, "_LOOK_EVERY_S", 0.02)
    monkeypatch.setattr(steps, "IDLE_EVERY_S", 0.02)
    monkeypatch.setattr(following, "RETRY_AFTER_S", 0)
    monkeypatch.setattr(following, "FLUSH_EVERY_S", 0)


class Data:
    """Fills stores and reads them with the plain clients."""

    def __init__(self, new_place):
        self._new_place = new_place

    def new(self, query="", *, unsplit=False):
        """Return the URL of a new store in memory. `query` has the options of its URL."""
        version = "1ttl" if "ttl=" in query else "1" if "api_version=1" in query else "2"
        return self._new_place(f"embedded v{version}", unsplit=unsplit, any_safe_point=True).url

    def filled(self, url=None, *, txn=200, raw=60):
        # The regions of earlier tests would add empty parts to a backup.
        url = url or self.new(unsplit=True)
        if txn:
            self.put(url, {b"key_%04d" % n: b"value %d" % n for n in range(txn)} | {b"empty": b"", b"\xff" * 3: b"\0"})
        if raw:
            with pytikv.RawClient.connect(url) as kv:
                kv.batch_put({b"key_%04d" % n: b"raw %d" % n for n in range(raw)})
        return url

    def put(self, url, pairs):
        with connect_for_admin(pytikv.TransactionClient, url) as db, db.begin() as txn:
            for key, value in pairs.items():
                txn.delete(key) if value is None else put_all(txn, {key: value})

    def txn(self, url):
        with connect_for_admin(pytikv.TransactionClient, url) as db:
            return dict(db.snapshot().scan())

    def raw(self, url):
        with connect_for_admin(pytikv.RawClient, url) as kv:
            return dict(kv.scan())

    def both(self, url):
        return self.txn(url), self.raw(url)

    def stop_after(self, pairs):
        """Return an `on_progress` that interrupts the run."""

        def stop(report):
            if report.pairs >= pairs:
                raise KeyboardInterrupt

        return stop


@pytest.fixture
def data(new_place):
    return Data(new_place)


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "backup"


@pytest.fixture
def keyspaces(new_place):
    """Return a function that gives the URL of an unused keyspace of a server with API v2."""
    place = new_place("served v2", any_safe_point=True, feed=FeedSettings(min_ts_interval_s=0.05))
    numbers = itertools.count()
    return lambda: place.other_keyspace(f"space{next(numbers)}")


def in_family(url, cf):
    """Return a URL with a column family. Only the URLs of some stores have options already."""
    return f"{url}{'&' if '?' in url else '?'}cf={cf}"


class Clock:
    """Stands in for the module `time` and for `monotonic`. It moves only by `sleep`."""

    def __init__(self, monkeypatch):
        self._monkeypatch = monkeypatch
        self.now = 0.0

    def install(self, *modules, at=0.0):
        self.now = at
        for module in modules:
            self._monkeypatch.setattr(module, "time", self, raising=False)
            self._monkeypatch.setattr(module, "monotonic", self.time, raising=False)

    def time(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds


@pytest.fixture
def clock(monkeypatch):
    # On Windows, a pause would be cut into slices by the real clock.
    monkeypatch.setattr("pytikv.rt.interruptible.longest_block_s", lambda: math.inf)
    return Clock(monkeypatch)
