"""A served store with declared tables, for the tests of `pytikv maintain` and of the findings."""

import importlib
import sys

import pytest

import pytikv
from pytikv.client.txn.gc.visibility import Visibility
from tests.support.command_line import run
from tests.support.serving import Serving
from tests.tools.maintain.faults import MODULE, TABLES, Store

__all__ = ["run"]


@pytest.fixture
def server():
    with Serving("2") as running:
        yield running


@pytest.fixture
def url(server):
    return server.url


@pytest.fixture
def tables(tmp_path, monkeypatch):
    """The module with the tables, which commands can import too."""
    (tmp_path / f"{MODULE}.py").write_text(TABLES)
    monkeypatch.syspath_prepend(str(tmp_path))
    yield importlib.import_module(MODULE)
    del sys.modules[MODULE]


@pytest.fixture
def store(server, tables, run, tmp_path, monkeypatch):
    """A store whose collections and index builds do not wait for other programs, because it has none."""
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.2)
    monkeypatch.chdir(tmp_path)
    with pytikv.TransactionClient.connect(server.url) as db:
        yield Store(server, db, tables, run, tmp_path, monkeypatch)
