import pytest

from pytikv.model import Migrations


@pytest.fixture
def migrations(tmp_path):
    return Migrations(tmp_path / "migrations")
