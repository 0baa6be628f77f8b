"""The directory of an embedded store that version 0.7.0 has written opens with all its data.

`python -m tests.embedded.test_stored_sample` wrote `samples/store-0.7.0.tar.gz` with that version. Do not renew it.
"""

import shutil
import tarfile
import tempfile
from pathlib import Path

import time_machine

import pytikv
from tests.support.frozen import WRITTEN

SAMPLE = Path(__file__).with_name("samples") / "store-0.7.0.tar.gz"
LONG = b"long value " * 30


def write(directory, copy):
    """The first opening leaves its data in sorted files. The second is copied while its writes are only in the log."""
    url = f"embedded://{directory}"
    with pytikv.connect(url) as db, pytikv.RawClient.connect(url) as kv:
        db.run(lambda txn: txn.batch_put({b"kept": LONG, b"changed": b"old", b"deleted": b"old"}))
        kv.put(b"lasting", b"1")
        kv.put(b"session", b"ada", ttl=5000)
    with pytikv.connect(url) as db, pytikv.RawClient.connect(url) as kv:
        with db.begin() as txn:
            txn.put(b"changed", b"new")
            txn.delete(b"deleted")
        kv.put(b"late", b"2")
        # RocksDB's own reports name the machine's paths.
        shutil.copytree(directory, copy, ignore=shutil.ignore_patterns("LOG*"))


def test_the_store_opens_with_the_writes_in_its_files_and_in_its_log(tmp_path):
    with tarfile.open(SAMPLE) as sample:
        sample.extraction_filter = getattr(tarfile, "data_filter", None)
        sample.extractall(tmp_path)
    url = f"embedded://{tmp_path / 'store'}"
    with pytikv.connect(url) as db, pytikv.RawClient.connect(url) as kv:
        assert dict(db.snapshot().scan()) == {b"changed": b"new", b"kept": LONG}
        assert dict(kv.scan()) == {b"lasting": b"1", b"late": b"2"}
        db.run(lambda txn: txn.put(b"changed", txn.get(b"changed") + b" again"))
        assert db.snapshot().get(b"changed") == b"new again"


def without_owner(member):
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, time_machine.travel(WRITTEN):
        write(Path(folder, "open"), Path(folder, "store"))
        SAMPLE.parent.mkdir(exist_ok=True)
        with tarfile.open(SAMPLE, "x:gz") as archive:
            archive.add(Path(folder, "store"), "store", filter=without_owner)
