import pytest

from tests.model.migrations.runner.shop import ORDER, USER, Folder, fill


@pytest.fixture
def folder(tmp_path):
    return Folder(tmp_path / "migrations")


@pytest.fixture
def shop(folder, db):
    """A folder whose first file the store has, with five users."""
    folder.write(1, f"{USER % ''}, {ORDER % ''}").apply(db)
    fill(db)
    return folder
