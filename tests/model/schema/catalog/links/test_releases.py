"""What released versions have stored in tables with references is understood. They run from the git history."""

import subprocess
import sys

import pytest

from pytikv import TransactionClient
from pytikv.model import Ref, SchemaError, Table
from tests.model.schema.catalog.links.support import Post, User, catalog, filled, referrers_of, release, states
from tests.support.deployments import deploy
from tests.support.earlier_tables import remove_schema
from tests.support.releases import environment_of

pytestmark = [pytest.mark.long, pytest.mark.process]


def earlier_tables(db):
    tables = filled(db, *release("cascade"))
    for table in tables:
        remove_schema(db, table)
    return tables


PRELUDE = """
import dataclasses, sys, pytikv, pytikv.model
User = dataclasses.make_dataclass("User", [("id", int), ("name", str, "")])
Post = dataclasses.make_dataclass("Post", [("id", int), ("author", int | None, None), ("title", str, "")])
users = pytikv.model.Table("user", User, key="id", prefix=b"links/", index=["name"])
posts = pytikv.model.Table("post", Post, key="id", prefix=b"links/", index=["author", "title"])
db = pytikv.TransactionClient.connect(sys.argv[1])
"""
WRITE = """
users.build_index(db, "name")
posts.build_index(db, "title")
db.run(posts.put, Post(4, 1))
db.run(users.delete, 2)
assert [post.id for post in posts.query(db.snapshot(), author=1)] == [1, 4]
"""


@pytest.fixture
def place(new_place):
    return new_place("served v1")


@pytest.fixture
def db(place):
    with TransactionClient.connect(place.url) as client:
        yield client


@pytest.fixture
def run_release(place, tmp_path):
    def run(commit, program):
        command = [sys.executable, "-c", f"{PRELUDE}{program}db.close()", place.url]
        subprocess.run(command, cwd=tmp_path, env=environment_of(commit, tmp_path), check=True, timeout=120)

    return run


@pytest.mark.parametrize("commit", ["0f4b2f3a", "87a67ec4", "ff8a47f2"])
def test_a_release_keeps_the_links_but_not_the_rule(db, run_release, commit):
    users, posts = earlier_tables(db)
    run_release(commit, WRITE + ("pytikv.model.apply(db, [users, posts])\n" if commit == "ff8a47f2" else ""))
    assert "title" in catalog(db, posts).indexes
    assert (states(db, posts), catalog(db, users).children) == ({"author": True}, {posts.schema.place})
    assert Table.reflect(db, "post", prefix=b"links/").description.refs == posts.description.refs
    assert [(one.kind, one.row) for one in posts.check(db).problems] == [("orphan", 2)]


@pytest.mark.parametrize("commit", ["e7ed9f8", "447a041"])
def test_a_migration_brings_back_the_links_that_the_first_releases_drop(db, migrations, run_release, commit):
    users, posts = earlier_tables(db)
    run_release(commit, WRITE)
    assert states(db, posts) == {}
    users = Table("user", User, key="id", prefix=b"links/", index=["name"])
    refs = {"author": Ref(users, "cascade")}
    posts = Table("post", Post, key="id", prefix=b"links/", index=["author", "title"], refs=refs)
    with pytest.raises(SchemaError, match="stored rows may lack their parents"):
        posts.put(db, Post(5))
    users.put(db, User(2))
    deploy(db, migrations, [users, posts])
    assert states(db, posts) == {"author": True}


def test_a_copy_by_a_release_takes_no_part_in_the_references(db, run_release):
    users, posts = earlier_tables(db)
    renames = '{"user": "user2", "post": "post2"}'
    program = f"""
from pytikv.backup import backup, restore
backup(db, "saved", kind="txn")
restore("saved", db, tables=["user", "post"], rename={renames})
"""
    run_release("ff8a47f2", program)
    Table("post2", Post, key="id", prefix=b"links/", index=["author"]).put(db, Post(9, 9))
    assert states(db, posts, "post2") == {}
    with db.begin() as txn:
        assert referrers_of(txn, Table("user2", User, key="id", prefix=b"links/")) == []
        assert [one.link.child.name for one in referrers_of(txn, users)] == ["post"]
