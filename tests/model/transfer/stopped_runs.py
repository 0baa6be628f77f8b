"""Runs loads and exports in small steps, and stops them. A module that imports `small_steps` gets it in all tests."""

import concurrent.futures
import contextlib

import pytest

from pytikv.files import csv_rows
from pytikv.model.formats.sources import bookmarks, file_sets
from pytikv.model.transfer.load import key_log, load_ledger, parallel_load


class Stop(Exception):
    pass


def stop_at(rows):
    def on_progress(report):
        if report.rows >= rows:
            raise Stop

    return on_progress


class OneByOne(concurrent.futures.ThreadPoolExecutor):
    def __init__(self):
        super().__init__(1)


WAYS = ["caller", "workers", "workers and store"]


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(file_sets, "PART_ROWS", 15)
    monkeypatch.setattr(parallel_load, "STEP_ROWS", 7)
    monkeypatch.setattr(key_log, "CHUNK_BYTES", 50)
    monkeypatch.setattr(load_ledger, "MAX_STALE_LINES", 3)
    monkeypatch.setattr(bookmarks, "_ROWS_BETWEEN_MARKS", 2)
    monkeypatch.setattr(csv_rows, "_CHUNK_LINES", 3)


@contextlib.contextmanager
def options_for(way, tmp_path):
    with OneByOne() as pool:
        checkpoint = None if way == "workers and store" else tmp_path / "state"
        yield {"executor": None if way == "caller" else pool, "checkpoint": checkpoint, "max_bytes": 400}
