"""A store whose list of data files is damaged does not open, and keeps its files."""

import os

import pytest

from pytikv.errors import StorageError
from pytikv.server.engine.rocks import RocksEngine
from tests.server.engine.compacting import compact_files
from tests.support.windows import copy_open_store

CFS = ("default", "write")


def count(path, **options):
    engine = RocksEngine(str(path), **options)
    try:
        return sum(1 for cf in CFS for _ in engine.scan(cf))
    finally:
        engine.close()


def manifest_of(path):
    return path / (path / "CURRENT").read_text().strip()


@pytest.fixture(params=["closed", "killed"])
def store(request, tmp_path):
    """The folder of a store with three keys, of which the log has at most one."""
    engine = RocksEngine(str(tmp_path / "closed"))
    for cf in CFS:
        engine.put(cf, b"a", b"1")
        compact_files(engine, cf)
    engine.put("write", b"b", b"2")
    engine.flush()
    copy_open_store(tmp_path / "closed", tmp_path / "killed")
    engine.close()
    return tmp_path / request.param


DAMAGES = {
    "cut": lambda data, at: data[:at],
    "zeros": lambda data, at: data[:at].ljust(len(data), b"\0"),
    "one byte": lambda data, at: data[:at] + bytes([data[at] ^ 0x10]) + data[at + 1 :],
}


@pytest.mark.parametrize("sync", [True, False])
@pytest.mark.parametrize("damage", DAMAGES.values(), ids=DAMAGES)
def test_a_damaged_manifest_is_refused_and_nothing_is_deleted(store, damage, sync):
    manifest = manifest_of(store)
    sound = manifest.read_bytes()
    for at in range(len(sound) - 20, 0, -17):
        manifest.write_bytes(damage(sound, at))
        with pytest.raises(StorageError, match=manifest.name):
            count(store, sync=sync)
    manifest.write_bytes(sound)
    assert count(store) == 3


def test_a_store_without_the_name_of_its_manifest_is_not_made_anew(store):
    (store / "CURRENT").rename(store / "away")
    with pytest.raises(StorageError, match="CURRENT"):
        count(store)
    (store / "away").rename(store / "CURRENT")
    assert count(store) == 3


def test_a_record_that_a_power_failure_has_torn_is_no_damage(store):
    with manifest_of(store).open("ab") as manifest:
        manifest.write(b"\1\2\3\4\x50\0\1torn")
    assert count(store) == 3


def test_a_release_that_knows_no_seal_may_use_the_store_in_between(store):
    seal = store / "pytikv.manifest"
    stale = seal.read_bytes()
    seal.unlink()
    assert count(store) == 3
    seal.write_bytes(stale)
    assert count(store) == 3


def test_the_advice_opens_what_is_left(store):
    manifest = manifest_of(store)
    os.truncate(manifest, manifest.stat().st_size - 1)
    with pytest.raises(StorageError, match=r"delete pytikv\.manifest"):
        count(store)
    (store / "pytikv.manifest").unlink()
    assert count(store) > 0
