"""Frozen samples of what a release has stored: the pairs of a store, and the files of a folder.

A sample is a JSON file, in whose texts each character stands for one byte. Never write a sample again: if a test of a
sample fails, a later version cannot use what users have stored. Add a new sample for each new format.
"""

import contextlib
import datetime
import json
import os
import tempfile
from pathlib import Path

import pytest
import time_machine

import pytikv
from pytikv.client.handover import put_all
from pytikv.client.unfinished import RESERVED_PREFIX
from pytikv.embedded.store import EmbeddedView

WRITTEN = datetime.datetime(2020, 1, 2, tzinfo=datetime.UTC)
_FOLDER = "<folder>"
"""Stands for the absolute path of the sample's folder."""


@contextlib.contextmanager
def _store_in(folder):
    """Enter a folder, and yield a client of an empty store that always has the same cluster id."""
    with contextlib.chdir(folder), pytest.MonkeyPatch.context() as patch:
        # A backup or an export continues only in the cluster in which it began.
        patch.setattr(EmbeddedView, "cluster_id", 7)
        with pytikv.TransactionClient.connect("embedded://:memory:") as db:
            yield db


def reserved_pairs(db):
    """Return the pairs that a scan of the whole store leaves out or may leave out."""
    return dict(db.snapshot().scan_prefix(RESERVED_PREFIX))


def backdate(path):
    """Give a file the time that it has when a sample is opened."""
    os.utime(path, (WRITTEN.timestamp(), WRITTEN.timestamp()))


def freeze(write, samples):
    """Save what `write(db)` leaves in a store and in the current folder, unless `samples` already has that sample."""
    target = samples / f"{write.__name__.removeprefix('write_')}.json"
    if target.exists():
        return
    with tempfile.TemporaryDirectory() as folder, time_machine.travel(WRITTEN), _store_in(folder) as db:

        def text(data):
            return data.decode("latin-1").replace(os.getcwd(), _FOLDER)

        write(db)
        pairs = dict(db.snapshot().scan()) | reserved_pairs(db)
        sample = {
            "pairs": {text(key): text(value) for key, value in pairs.items()},
            "files": {path.as_posix(): text(path.read_bytes()) for path in sorted(Path().rglob("*")) if path.is_file()},
        }
    samples.mkdir(exist_ok=True)
    target.write_text(json.dumps(sample, indent=1) + "\n")


@contextlib.contextmanager
def opened(path, folder):
    """Put a sample's files into `folder` and enter it. Yield a client of a store with the sample's pairs."""

    def data(text):
        return text.replace(_FOLDER, json.dumps(os.getcwd())[1:-1]).encode("latin-1")

    sample = json.loads(path.read_text())
    with contextlib.ExitStack() as stack:
        # Unfinished jobs read at the timestamps of the sample, so the pairs must be older than those.
        with time_machine.travel(WRITTEN - datetime.timedelta(days=1)):
            db = stack.enter_context(_store_in(folder))
            db.run(lambda txn: put_all(txn, {data(key): data(value) for key, value in sample["pairs"].items()}))
            # An open snapshot stands for the GC barriers of these jobs, which a sample does not have.
            _held = db.snapshot(db.current_timestamp())
        for name, text in sample["files"].items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_bytes(data(text))
            backdate(name)
        yield db
