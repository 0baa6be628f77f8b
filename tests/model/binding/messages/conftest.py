import pytest

from tests.model.binding.messages.releases import Releases


@pytest.fixture(params=["tuple", "text"])
def releases(request, db, tmp_path):
    return Releases(db, tmp_path / "migrations", request.param)


@pytest.fixture
def tuples(db, tmp_path):
    """For what only tables with tuple keys can have, and for what does not depend on the keys."""
    return Releases(db, tmp_path / "migrations", "tuple")
