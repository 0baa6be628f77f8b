"""The pytest fixtures apply a folder."""

import asyncio

import pytest

from tests.model.migrations.runner.shop import USER


@pytest.fixture
def pytikv_migrations(pytikv_migrations, folder):
    assert pytikv_migrations == []
    return folder.write(1, USER % "").write(2, "", 'DropField("user", "credit")').folder


def test_the_stores_have_the_tables(tikv_db, async_tikv_db, folder):
    async def states():
        async with async_tikv_db as db:
            return [one.state for one in await folder.status(db)]

    assert folder.states(tikv_db) == asyncio.run(states()) == ["finished"] * 2
