"""The checksum of an embedded store respects the timeout, and is the same with and without fastcrc."""

import asyncio
import importlib
import sys
import time
from pathlib import Path

import pytest

import pytikv
from pytikv.server.storage import raw_commands
from pytikv.server.storage import raw_commands as crc64_module
from pytikv.server.storage.raw_commands import crc64, crc64_by_table


def test_both_ways_agree() -> None:
    for data in (b"", b"1", b"12345678", b"123456789", bytes(range(256)) * 5):
        assert crc64(data) == crc64_by_table(data)
    assert crc64_by_table(b"123456789") == 0x995DC9BBDF1939FA


def test_without_the_package(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "fastcrc", None)
    assert importlib.reload(crc64_module).crc64(b"123456789") == 0x995DC9BBDF1939FA
    monkeypatch.undo()
    assert importlib.reload(crc64_module).crc64 is not crc64_module.crc64_by_table


@pytest.mark.parametrize("place", ["memory", "disk"])
def test_the_timeout_ends_a_checksum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str) -> None:
    summed = []

    def slow_crc64(data: bytes) -> int:
        summed.append(data)
        # This stands for slow work, so that the timeout passes on any machine.
        time.sleep(0.02)
        return 0

    monkeypatch.setattr(raw_commands, "crc64", slow_crc64)
    url = "embedded://:memory:shared" if place == "memory" else f"embedded://{tmp_path}/db?sync=off"

    async def ask() -> None:
        async with await pytikv.AsyncRawClient.connect(url) as kv:
            await kv.with_options(timeout=0.05).checksum()

    with pytikv.RawClient.connect(url) as kv:
        kv.batch_put({b"%d" % n: bytes(70_000) for n in range(20)})
        with pytest.raises(pytikv.DeadlineExceeded):
            kv.with_options(timeout=0.05).checksum()
        with pytest.raises(pytikv.DeadlineExceeded):
            asyncio.run(ask())
        assert len(summed) <= 2 * 3, "the time of each call is over after its third pair"
