"""Power cuts and damaged logs, on copies of a store's files.

After a power cut, the flushed part of the log is intact. The rest may be missing, or contain zeros or garbage. The
tests copy the directory of an open store, which has all writes, and damage the log of the copy.
"""

import asyncio
import logging
import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import pytikv
from pytikv.errors import StorageError
from pytikv.rt.aio import AioRuntime
from pytikv.server.engine.rocks import RocksEngine
from pytikv.server.serve import ServeConfig, Server
from tests.server.engine.compacting import compact_files
from tests.support.windows import copy_open_store

DURABLE, WRITTEN = 600, 1000
"""How many keys the store has flushed, and written."""


class StoreCopy:
    """A copy of a store's files, with the size of its log at the last flush."""

    def __init__(self, path: Path, flushed_bytes: int) -> None:
        self.path = path
        self.flushed_bytes = flushed_bytes

    def copy(self, to: Path) -> Path:
        copy_open_store(self.path, to)
        return to


def log_of(path: Path) -> Path:
    return max(path.glob("*.log"), key=lambda log: log.stat().st_size)


def write(engine: RocksEngine, numbers: range) -> None:
    """Write the keys 0, 1, 2 and so on, alternating between two column families."""
    for n in numbers:
        engine.put(("default", "lock")[n % 2], b"%06d" % n, b"v" * (n % 97))


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> StoreCopy:
    root = tmp_path_factory.mktemp("image")
    engine = RocksEngine(str(root / "live"))
    write(engine, range(DURABLE))
    engine.flush()
    size = log_of(root / "live").stat().st_size
    write(engine, range(DURABLE, WRITTEN))
    copy_open_store(root / "live", root / "image")
    engine.close()
    return StoreCopy(root / "image", size)


def survivors(path: Path, *, sync: bool) -> int:
    """Open the store, check that it has a prefix of the keys and accepts writes, and return their number."""
    # The result of the recovery must be readable, too.
    for _ in range(2):
        engine = RocksEngine(str(path), sync=sync)
        keys = sorted(int(key) for cf in ("default", "lock") for key, _ in engine.scan(cf))
        engine.put("write", b"k", b"v")
        engine.flush()
        engine.close()
    assert keys == list(range(len(keys)))
    return len(keys)


def cut(rest: bytearray, at: int) -> None:
    del rest[at:]


def zeros(rest: bytearray, at: int) -> None:
    rest[at:] = bytes(len(rest) - at)


def lost_page(rest: bytearray, at: int) -> None:
    rest[at : at + 4096] = bytes(len(rest[at : at + 4096]))


def garbage(rest: bytearray, at: int) -> None:
    rest[at:] = random.Random(at).randbytes(len(rest) - at)


SPOILS = [cut, zeros, lost_page, garbage]


def damage_log(log: Path, start: int, how: Callable[[bytearray, int], None], at: int) -> None:
    """Damage the log from `at` bytes after `start` on."""
    data = log.read_bytes()
    rest = bytearray(data[start:])
    how(rest, at)
    log.write_bytes(data[:start] + rest)


@pytest.mark.long
@pytest.mark.parametrize("sync", [True, False])
@pytest.mark.parametrize("how", SPOILS)
def test_a_power_cut_loses_only_the_last_writes(
    image: StoreCopy, tmp_path: Path, how: Callable[[bytearray, int], None], sync: bool
) -> None:
    rest_bytes = log_of(image.path).stat().st_size - image.flushed_bytes
    for at in (0, 1, 13, rest_bytes // 2, rest_bytes - 5) if sync else (13,):
        path = image.copy(tmp_path / f"at{at}")
        damage_log(log_of(path), image.flushed_bytes, how, at)
        assert DURABLE <= survivors(path, sync=sync) <= WRITTEN


@pytest.mark.long
@pytest.mark.parametrize("how", [zeros, lost_page, garbage])
def test_damage_before_durable_writes_is_an_error(
    image: StoreCopy, tmp_path: Path, how: Callable[[bytearray, int], None], caplog: pytest.LogCaptureFixture
) -> None:
    path = image.copy(tmp_path / "db")
    log = log_of(path)
    whole = log.read_bytes()
    damage_log(log, 0, how, image.flushed_bytes // 2)
    for _ in range(2):
        with pytest.raises(StorageError, match=rf"durable writes are lost.*{log.name}.*sync=off"):
            RocksEngine(str(path))
    spoilt = log.read_bytes()
    log.write_bytes(whole)
    # The failed open changed nothing.
    assert survivors(shutil.copytree(path, tmp_path / "whole"), sync=True) == WRITTEN
    log.write_bytes(spoilt)
    with caplog.at_level(logging.WARNING, logger="pytikv"):
        assert 0 < survivors(path, sync=False) < DURABLE
    assert "durable writes are lost" in caplog.text
    caplog.clear()
    # The loss was accepted.
    assert 0 < survivors(path, sync=True) < DURABLE
    assert not caplog.text


@pytest.mark.long
@pytest.mark.parametrize("share", [None, 0, 0.01, 0.5, 0.999])
def test_a_log_that_lacks_durable_writes_is_refused_until_the_loss_is_accepted(
    image: StoreCopy, tmp_path: Path, caplog: pytest.LogCaptureFixture, share: float | None
) -> None:
    path = image.copy(tmp_path / "db")
    log = log_of(path)
    if share is None:
        log.unlink()
    else:
        os.truncate(log, int(image.flushed_bytes * share))
    for _ in range(2):
        with pytest.raises(StorageError, match=r"durable writes are lost.*sync=off"):
            RocksEngine(str(path))
    mended = shutil.copytree(path, tmp_path / "mended")
    shutil.copy(log_of(image.path), mended)
    assert survivors(mended, sync=True) == WRITTEN
    kept = survivors(path, sync=False)
    assert (kept < DURABLE, kept > 0) == (True, bool(share))
    assert survivors(path, sync=True) == kept
    assert caplog.text.count("durable writes are lost") == 1


@pytest.mark.long
def test_stores_of_earlier_versions(image: StoreCopy, tmp_path: Path) -> None:
    """They do not record the flushed size: a truncated end is dropped, other damage is an error."""
    for number, (how, at) in enumerate([(cut, -5), (garbage, -5), (garbage, 5000)]):
        path = image.copy(tmp_path / str(number))
        (path / "pytikv.durable").unlink()
        log = log_of(path)
        damage_log(log, 0, how, log.stat().st_size + at if at < 0 else at)
        if how is cut:
            assert survivors(path, sync=True) == WRITTEN - 1
        else:
            with pytest.raises(StorageError, match=log.name):
                RocksEngine(str(path))


@pytest.fixture(scope="module")
def two_logs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The store has started its second log, but the first log is not yet a data file."""
    root = tmp_path_factory.mktemp("two")
    engine = RocksEngine(str(root / "live"))
    copy_open_store(root / "live", root / "image")
    first = log_of(root / "live")
    write(engine, range(500))
    os.link(first, root / "image" / "first")
    compact_files(engine, "default")
    write(engine, range(500, 1000))
    second = max((root / "live").glob("*.log"))
    os.link(second, root / "image" / second.name)
    engine.close()
    os.replace(root / "image" / "first", root / "image" / first.name)
    return root / "image"


@pytest.mark.long
def test_a_truncated_first_log_of_two(two_logs: Path, tmp_path: Path) -> None:
    assert survivors(shutil.copytree(two_logs, tmp_path / "whole"), sync=False) == 1000
    last = min(two_logs.glob("*.log")).stat().st_size - 3
    for how, at in ((cut, 20), (cut, last), (zeros, last), (lost_page, 5000), (garbage, 20)):
        path = shutil.copytree(two_logs, tmp_path / f"{how.__name__}{at}")
        damage_log(min(path.glob("*.log")), 0, how, at)
        (path / "pytikv.durable").write_text("700\n")
        with pytest.raises(StorageError, match="durable writes are lost"):
            RocksEngine(str(path))
        assert survivors(path, sync=False) < 500


@pytest.mark.parametrize("how", [garbage, cut])
def test_the_option_of_embedded_stores(tmp_path: Path, how: Callable[[bytearray, int], None]) -> None:
    live, copy = tmp_path / "live", tmp_path / "copy"
    with pytikv.RawClient.connect(f"embedded://{live}") as kv:
        for n in range(100):
            kv.put(b"%03d" % n, b"v" * 100)
        copy_open_store(live, copy)
    log = log_of(copy)
    damage_log(log, 0, how, log.stat().st_size // 2)
    with pytest.raises(StorageError, match="durable writes are lost"):
        pytikv.RawClient.connect(f"embedded://{copy}")
    with pytikv.RawClient.connect(f"embedded://{copy}?sync=off") as kv:
        keys = [int(key) for key, _ in kv.scan(keys_only=True)]
        assert 0 < len(keys) < 100
        assert keys == list(range(len(keys)))


def test_the_option_of_servers(image: StoreCopy, tmp_path: Path) -> None:
    path = image.copy(tmp_path / "db")
    damage_log(log_of(path), 0, garbage, image.flushed_bytes // 2)

    async def serve(*, sync: bool) -> None:
        rt, anywhere = AioRuntime(), "127.0.0.1:0"
        config = ServeConfig(path=str(path), addr=anywhere, pd_addr=anywhere, status_addr=anywhere, sync=sync)
        server = Server(rt, config)
        try:
            await server.start()
        finally:
            await server.stop()
            await rt.close()

    with pytest.raises(StorageError, match="durable writes are lost"):
        asyncio.run(serve(sync=True))
    asyncio.run(serve(sync=False))
