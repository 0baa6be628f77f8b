"""Which keys the cleanup of raw data reads."""

import random
from typing import Any

import pytest

from pytikv.server.engine.interface import Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.storage import raw_cleaning
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.raw import RawStorage, open_raw
from pytikv.server.storage.raw_cleaning import RawCleaning

EVERY = 2048


class Store:
    """Raw data that is cleaned whenever a step is due."""

    def __init__(self, engine: Engine, version: ApiVersion = ApiVersion.V2) -> None:
        self.now_s = 1e9
        self.last_ts = 0
        self.engine = engine
        self.raw: RawStorage = open_raw(engine, version, now_s=lambda: self.now_s, causal_ts=self.next_ts)
        self.cleaning = RawCleaning(self.raw)
        self.looked_at = 0
        clean = self.raw.clean

        def counted(start: bytes, limit: int, safe_point: int) -> Any:
            self.looked_at += limit
            return clean(start, limit, safe_point)

        self.raw.clean = counted  # type: ignore[method-assign]

    def next_ts(self) -> int:
        self.last_ts += 1
        return self.last_ts

    def write(self, keys: list[bytes], ttl_s: int = 0) -> None:
        self.raw.batch_put([(key, b"v") for key in keys], [ttl_s])
        if self.engine.ticket >= self.cleaning.due_at:
            self.cleaning.clean()

    @property
    def entries(self) -> int:
        return sum(1 for _ in self.engine.scan("default"))


@pytest.fixture(autouse=True)
def often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raw_cleaning, "CLEAN_EVERY", EVERY)


@pytest.mark.long
def test_an_import_causes_little_cleaning() -> None:
    store = Store(MemoryEngine())
    for start in range(0, 60_000, 500):
        store.write([b"r%06d" % n for n in range(start, start + 500)])
    assert store.entries == 60_000
    assert store.looked_at < 60_000


@pytest.mark.long
def test_hot_keys_among_many_others(engine: Engine) -> None:
    store = Store(engine)
    for start in range(0, 20_000, 1000):
        store.write([b"ra%06d" % n for n in range(start, start + 1000)])
    hot = [b"rk%02d" % n for n in range(50)]
    most = 0
    for n in range(600):
        store.write(hot)
        if n % 50 == 49:
            most = max(most, store.entries)
    assert most < 20_050 + 2 * EVERY


@pytest.mark.long
def test_scattered_writes() -> None:
    store, rng = Store(MemoryEngine()), random.Random(1)
    keys = [b"r%06d" % n for n in range(10_000)]
    store.write(keys)
    for _ in range(120):
        store.write(rng.sample(keys, 500))
    assert store.entries < 30_000


@pytest.mark.long
def test_expired_values_are_removed_during_writes() -> None:
    store = Store(MemoryEngine(), ApiVersion.V1TTL)
    for start in range(0, 40_000, 500):
        store.write([b"%06d" % n for n in range(start, start + 500)], ttl_s=10)
        store.now_s += 1
    assert store.entries < 25_000


def test_a_store_without_ttl_needs_no_cleanup() -> None:
    store = Store(MemoryEngine(), ApiVersion.V1)
    store.write([b"%d" % n for n in range(5000)])
    assert store.cleaning.due_at == float("inf")


def test_cleanup_continues_after_a_failed_step() -> None:
    store = Store(MemoryEngine())
    store.raw.clean = lambda *_: 1 / 0  # type: ignore[method-assign]
    with pytest.raises(ZeroDivisionError):
        store.write([b"r%06d" % n for n in range(EVERY)])
    assert store.engine.ticket < store.cleaning.due_at <= store.engine.ticket + EVERY
    with pytest.raises(ZeroDivisionError):
        store.write([b"r%06d" % n for n in range(EVERY)])
