"""The fixtures that the tests in this folder use."""

import pytest

from tests.model.migrations.make.folders import Folder


@pytest.fixture
def folder(tmp_path):
    return Folder(tmp_path / "migrations")
