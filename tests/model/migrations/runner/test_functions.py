"""A `Run` step does the same with each caller, and is recorded only if its function has done its work."""

import asyncio

import pytest

import pytikv
from pytikv.model import SchemaError
from tests.model.migrations.runner.shop import USER

pytestmark = pytest.mark.long(after=1)

COPY = """
import dataclasses
from pytikv.model import Table

User = dataclasses.make_dataclass("User", [("id", int), ("email", str)])
TWINS = [User(1, "same"), User(2, "same")]

def plain(db):
    with db.batch() as batch:
        for user in TWINS:
            batch.put(Table("user", User, key="id"), user)

async def awaited(db):
    async with db.batch() as batch:
        for user in TWINS:
            await batch.put(Table("user", User, key="id"), user)
"""


@pytest.mark.parametrize("function", ["plain", "awaited"])
def test_a_function_gets_a_strict_client(folder, db, function):
    folder.write(1, USER % ', unique=["email"]').write(2, f'Run({function}, "user")', code=COPY)
    with pytest.raises(pytikv.IncompleteWrite):
        folder.apply(db)
    assert folder.states(db) == ["finished", "pending"]


@pytest.mark.parametrize("function", ["plain", "awaited"])
def test_a_function_of_an_asyncio_caller_gets_a_strict_client(folder, function):
    folder.write(1, USER % ', unique=["email"]').write(2, f'Run({function}, "user")', code=COPY)

    async def apply():
        async with pytikv.AsyncTransactionClient.connect(f"embedded://:memory:{function}") as db:
            await folder.apply(db)

    with pytest.raises(pytikv.IncompleteWrite):
        asyncio.run(apply())


@pytest.mark.parametrize(
    "code", ["async def work(db): pass\ndef f(db): return work(db)", "def f(db): yield", "async def f(db): yield"]
)
def test_a_function_whose_code_does_not_run_fails(shop, db, code):
    with pytest.raises(SchemaError, match="so its code has not run"):
        shop.write(2, 'Run(f, "user")', code=code).apply(db)
