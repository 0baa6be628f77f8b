"""Migrations, `check`, `truncate` and `drop` with references."""

import dataclasses
import datetime

import pytest

from pytikv.client.handover import put_all
from pytikv.model import Desc, Index, Ref, ReferenceViolation, SchemaError, Table, columns
from pytikv.model.schema.catalog.linking import LinkTransitions
from pytikv.model.schema.definition.description import RefDescription
from pytikv.model.storage.dispatch import on_whole_table
from pytikv.model.upkeep.dropping import drop_table
from tests.model.binding.stores import managed
from tests.model.schema.catalog.links.support import Post, User, catalog, delete_unawares, filled, release, states
from tests.support.cases import each_pair, each_value, only
from tests.support.deployments import deploy
from tests.support.earlier_tables import remove_schema
from tests.support.table_parts import catalog_key_of, inner_table


def drop(db, table):
    return on_whole_table(table.schema, "drop", db, drop_table, inner_table(table))


def test_an_adoption_keeps_the_reference_that_the_tables_began_with(db, migrations):
    tables = filled(db, *release("cascade"))
    deploy(db, migrations, tables)
    assert states(db, tables[1]) == {"author": True}
    assert migrations.make(tables, "nothing") is None


def test_a_migration_stores_the_reference_of_an_empty_table(db, migrations):
    release()[0].put(db, User(1))
    tables = release("cascade")
    deploy(db, migrations, tables)
    assert states(db, tables[1]) == {"author": True}


@pytest.mark.long(on_tikv=True)
def test_a_reference_is_added_changed_and_removed(db, migrations):
    users, posts = filled(db, *release(index=[]))
    deploy(db, migrations, [users, posts])
    assert states(db, posts) == {}
    deploy(db, migrations, release("restrict"))
    assert states(db, posts) == {"author": True}

    deploy(db, migrations, release("cascade"))
    assert [link.on_delete for link in catalog(db, posts).links] == ["cascade"]
    assert states(db, posts) == {"author": True}

    deploy(db, migrations, release())
    assert (states(db, posts), catalog(db, users).children) == ({}, set())
    deploy(db, migrations, release("cascade"))
    assert states(db, posts) == {"author": True}


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("jobs", [1, 3])
def test_an_orphan_keeps_a_reference_from_becoming_ready(db, migrations, jobs):
    users, posts = filled(db, *release())
    posts.put_many(db, [Post(id, 9 if id == 20 else 1) for id in range(4, 40)])
    migrations.make(release("cascade"), "initial")

    def run():
        migrations.apply(db, batch=7, jobs=jobs)
        migrations.finish(db, batch=7, jobs=jobs)

    with pytest.raises(SchemaError, match="the row 20 has 9"):
        run()
    assert (any(states(db, posts).values()), posts.select().count(db)) == (False, 39)
    users.put(db, User(9))
    run()
    assert states(db, posts) == {"author": True}


def test_a_check_of_a_reference_does_not_outlast_a_restore(db, migrations, monkeypatch):
    posts = filled(db, *release())[1]
    finish = LinkTransitions.finish

    async def restored_meanwhile(self, links, since):
        async def restore(txn, row):
            row.distrust(txn.start_ts, bool)

        await self._transitions.change(restore)
        return await finish(self, links, since)

    monkeypatch.setattr(LinkTransitions, "finish", restored_meanwhile)
    with pytest.raises(SchemaError, match="again"):
        deploy(db, migrations, release("restrict"))
    assert not any(states(db, posts).values())


def test_a_reference_moves_to_another_index(db, migrations):
    deploy(db, migrations, filled(db, *release("restrict")))
    users, posts = release("restrict", index=[Index("author", "title", name="titles")])
    deploy(db, migrations, [users, posts])
    assert (states(db, posts), list(catalog(db, posts).indexes)) == ({"author": True}, ["titles"])
    with pytest.raises(ReferenceViolation):
        users.delete(db, 1)


def test_a_reference_that_its_parent_has_lost_is_announced_again(db, migrations):
    users, posts = filled(db, *release("restrict"))
    row = dataclasses.replace(catalog(db, users), children=set())
    db.run(lambda txn: put_all(txn, {catalog_key_of(users): row.encode()}))
    deploy(db, migrations, [users, posts])
    assert (states(db, posts), catalog(db, users).children) == ({"author": True}, {posts.schema.place})


@pytest.mark.parametrize("on_delete", [None, "cascade"])
def test_check_lists_orphans_and_leaves_them(db, migrations, on_delete):
    users, posts = filled(db, *release("cascade"))
    if on_delete is None:
        deploy(db, migrations, [users, posts])
    delete_unawares(db, users, 2)
    report = release(on_delete)[1].check(db, repair=True)
    assert [(one.kind, one.row, one.reason) for one in report.problems] == [
        ("orphan", 2, "the row 2 has 2 in 'author', and table 'user' has no such row")
    ]
    assert (report.is_sound, report.repaired, posts.get(db, 2)) == (False, 0, Post(2, 2))


def test_an_expired_row_is_no_orphan(db):
    @dataclasses.dataclass
    class Expiring(Post):
        until: datetime.datetime | None = None

    users = release()[0]
    posts = Table("post", Expiring, key="id", prefix=b"links/", expires="until", refs={"id": Ref(users)})
    users.put(db, User(1))
    posts.put(db, Expiring(1, until=datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)))
    delete_unawares(db, users, 1)
    assert posts.check(db).is_sound


def test_a_reflected_table_has_the_references_of_the_catalog(db):
    posts = filled(db, *release("set_null"))[1]
    expected = (RefDescription(("author",), "user", "set_null"),)
    assert Table.reflect(db, "post", prefix=b"links/").description.refs == posts.description.refs == expected
    remove_schema(db, posts)
    assert Table.reflect(db, "post", prefix=b"links/").description.refs == expected


@pytest.mark.parametrize("is_reflected", [False, True])
def test_a_table_is_dropped_only_if_no_other_row_refers_to_it(db, is_reflected):
    users, posts = filled(db, *release("cascade"))
    parent = Table.reflect(db, "user", prefix=b"links/") if is_reflected else users
    with pytest.raises(SchemaError, match="'user' was not dropped, because the reference 'author' of table 'post'"):
        drop(db, parent)
    assert (users.select().count(db), states(db, posts)) == (2, {"author": True})
    posts.delete_many(db, [1, 2])
    assert (drop(db, parent), states(db, posts)) == (2, {})


def test_a_dropped_child_leaves_the_list_of_its_parent(db):
    users, posts = filled(db, *release("restrict"))
    assert drop(db, Table.reflect(db, "post", prefix=b"links/")) == 3
    assert catalog(db, users).children == set()
    posts.put(db, Post(1, 1))
    assert states(db, posts) == {"author": True}


def test_a_table_that_refers_to_itself_can_be_dropped(db):
    tree = Table("tree", Post, key="id", index=["author"], refs={"author": Ref("tree")})
    tree.put_many(db, [Post(1), Post(2, 1)])
    assert drop(db, tree) == 2
    assert list(db.snapshot().scan()) == []


@pytest.mark.parametrize("on_delete", [None, "cascade"])
def test_a_table_is_truncated_only_if_no_other_row_refers_to_it(db, migrations, on_delete):
    filled(db, *release("cascade"))
    if on_delete is None:
        deploy(db, migrations, release("cascade"))
    users, posts = release(on_delete)
    with pytest.raises(SchemaError, match=r"'user' was not truncated, .* first empty table 'post'"):
        users.truncate(db)
    assert (users.select().count(db), posts.select().count(db)) == (2, 3)
    posts.delete_many(db, [1, 2])
    assert (users.truncate(db).rows, posts.truncate(db).rows, states(db, posts)) == (2, 1, {"author": True})


@pytest.mark.parametrize("index", [("title", "author"), (Desc("title"), Desc("author"))], ids=["up", "down"])
def test_a_reference_with_one_none_does_not_hold_its_parent(db, index):
    users = Table("user", User, key=("name", "id"), prefix=b"pairs/")
    posts = Table(
        "post", Post, key="id", index=[index], shards=2, prefix=b"pairs/", refs={("title", "author"): Ref(users)}
    )
    users.put(db, User(1))
    posts.put_many(db, [Post(1), Post(2, 1)])
    with pytest.raises(SchemaError, match="not truncated"):
        users.truncate(db)
    posts.delete(db, 2)
    assert users.truncate(db).rows == 1


@each_value(
    pytest.mark.parametrize("on_delete", ["restrict", "cascade", "set_null"]), only("place", "embedded", "served v2")
)
def test_a_table_that_refers_to_itself_can_be_truncated(db, on_delete):
    tree = Table("tree", Post, key="id", index=["author"], refs={"author": Ref("tree", on_delete)})
    tree.put_many(db, [Post(id, (id + 6) % 7) for id in range(7)])
    assert (tree.truncate(db, batch=2).rows, tree.select().count(db), tree.check(db).entries) == (7, 0, 0)


@dataclasses.dataclass
class Branch:
    id: int
    up: int | None
    tree: int = 1


class RootedBranch(Branch):
    def __post_init__(self):
        if self.up is None and self.id != 0:
            raise ValueError("only the root has no parent")


_c = columns(Branch)
ONE_ROOT = {
    "check": (Branch, {"checks": {"root": (_c.up != None) | (_c.id == 0)}}),  # noqa: E711 (a condition)
    "unique": (Branch, {"unique": [Index("tree", where=_c.up == None)]}),  # noqa: E711 (a condition)
    "validator": (dataclasses.dataclass(RootedBranch), {}),
}


@each_pair(
    pytest.mark.parametrize("rule", ONE_ROOT),
    pytest.mark.parametrize("on_delete", ["restrict", "cascade", "set_null"]),
    only("place", "embedded", "served v2"),
)
def test_a_tree_can_be_truncated_although_only_its_root_may_lack_a_parent(db, rule, on_delete):
    cls, options = ONE_ROOT[rule]
    tree = Table("tree", cls, key="id", index=["up"], refs={"up": Ref("tree", on_delete)}, **options)
    tree.put_many(db, [cls(id, id // 2 if id else None) for id in range(7)])
    tree.truncate(db, batch=2)
    assert (tree.select().count(db), tree.check(db).entries) == (0, 0)


@pytest.mark.long
def test_a_managed_tree_cascades_if_a_row_may_neither_lack_a_parent_nor_be_its_own(db):
    checks = {"root": (_c.up != None) | (_c.id == 0), "other": _c.up != _c.id}  # noqa: E711 (a condition)
    tree = Table("tree", Branch, key="id", index=["up"], refs={"up": Ref("tree", "cascade")}, checks=checks)
    managed(db, tree).put_many(db, [Branch(id, id // 2 if id else None) for id in range(7)])
    tree.truncate(db, batch=2)
    assert tree.select().count(db) == 0


def test_a_reference_to_itself_that_cannot_be_none_must_cascade_for_that(db, migrations):
    def tree(on_delete):
        return Table("tree", Node, key="id", index=["up"], refs={"up": Ref("tree", on_delete)})

    Node = dataclasses.make_dataclass("Node", [("id", int), ("up", int)])
    tree("restrict").put_many(db, [Node(id, id // 2) for id in range(7)])
    with pytest.raises(SchemaError, match="first delete the children"):
        tree("restrict").truncate(db)
    for on_delete in ("restrict", "cascade"):
        deploy(db, migrations, [tree(on_delete)])
    tree("cascade").truncate(db, batch=2)
    assert tree("cascade").select().count(db) == 0
