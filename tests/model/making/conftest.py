"""The fixtures that the tests in this folder use."""

import pytest

from tests.model.making.folders import Folder


@pytest.fixture
def folder(tmp_path):
    return Folder(tmp_path / "migrations")
