"""Import paths that earlier versions documented still work."""

import importlib

import pytest


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("pytikv.demo.tables", "Flight"),
        ("pytikv.server.raft.script", "run_script"),
        ("pytikv.testing.capacity", "Capacity"),
        ("pytikv.testing.fleet", "Fleet"),
        ("pytikv.testing.simulate", "main"),
        ("pytikv.testing.simulation", "run_raw"),
        ("pytikv.testing.txn_simulation", "run_txn"),
    ],
)
def test_former_path(path, name):
    assert callable(getattr(importlib.import_module(path), name))
