"""Declarations of several releases, and what the store has about them."""

import dataclasses

from pytikv.client.txn.for_tables.access import core_of, runtime_of
from pytikv.model import Ref, Table
from pytikv.model.schema.catalog.linking import read_links
from pytikv.model.schema.catalog.referrers import referrers
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.storage.dispatch import in_client
from tests.support.table_parts import row_key_of, writing_catalog_of


@dataclasses.dataclass
class User:
    id: int
    name: str = ""


@dataclasses.dataclass
class Post:
    id: int
    author: int | None = None
    title: str = ""


def release(on_delete=None, *, prefix=b"links/", **options):
    """Return the two tables of a program. Without `on_delete`, there is no reference between them."""
    users = Table("user", User, key="id", prefix=prefix)
    refs = {"author": Ref(users, on_delete)} if on_delete else None
    return users, Table("post", Post, key="id", prefix=prefix, refs=refs, **{"index": ["author"], **options})


def catalog(db, table):
    return CatalogRow.decode(db.snapshot().get(table.schema.place.catalog_key))


def states(db, table, name=None):
    """Return for each stored link of a table, or of its copy, whether it is ready."""

    async def read(core):
        return await read_links(await core.snapshot(), table.schema.place._replace(name=name or table.name))

    return {one.link.name: one.is_ready for one in in_client(db, read)}


def write_plan(txn, table):
    return runtime_of(txn).run(write_plan_async(core_of(txn), table))


async def write_plan_async(txn, table):
    return await (await writing_catalog_of(table, txn)).write_plan(txn)


def referrers_of(txn, table):
    return runtime_of(txn).run(referrers_async(core_of(txn), table))


async def referrers_async(txn, table):
    return await referrers(await writing_catalog_of(table, txn), txn)


def delete_unawares(db, table, key):
    """Delete a row of a table without indexes, as a version without references does."""
    db.run(lambda txn: txn.delete(row_key_of(table, key)))


def filled(db, users, posts):
    users.put_many(db, [User(1), User(2)])
    posts.put_many(db, [Post(1, 1), Post(2, 2), Post(3)])
    return users, posts
