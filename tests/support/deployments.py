"""Takes a store through the migrations of successive releases."""

import pytest

from pytikv.model import Migrations


@pytest.fixture
def migrations(tmp_path_factory):
    """An empty folder of migrations, outside `tmp_path`."""
    return Migrations(tmp_path_factory.mktemp("migrations"))


def deploy(db, migrations, tables, **answers):
    """Write the migration for some tables if they need one, apply it, and finish it."""
    migrations.make(list(tables), "release", **answers)
    migrations.apply(db)
    migrations.finish(db)


async def deploy_async(db, migrations, tables):
    """Like `deploy`, for an asyncio client."""
    migrations.make(list(tables), "release")
    await migrations.apply(db)
    await migrations.finish(db)
