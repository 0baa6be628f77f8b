import sys

import pytest

from pytikv.model import Migrations


@pytest.fixture(autouse=True)
def without_inference(monkeypatch):
    """Make every import of the inference of earlier versions fail."""
    for name in ["pytikv.model.inferred", *(one for one in sys.modules if one.startswith("pytikv.model.inferred."))]:
        monkeypatch.setitem(sys.modules, name, None)


@pytest.fixture
def migrations(tmp_path):
    return Migrations(tmp_path / "migrations")
