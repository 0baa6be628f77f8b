"""A test suite may delete all keys between its tests, while its client still has leases on the catalog rows."""

import pytest

import pytikv
from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.model import Ref, SchemaError, Table, UniqueViolation
from pytikv.model.schema.catalog import leases
from pytikv.model.schema.catalog.leases import Leases
from tests.model.binding.stores import dataclass
from tests.support.table_parts import catalog_key_of

User = dataclass("User", id=int)
Doc = dataclass("Doc", id=int, owner=int)


def story(db, users, docs, has_child):
    """Yield the open transaction between the steps of one test."""
    with db.begin(isolation="serializable") as txn:
        assert not docs.select(owner=1).exists(txn)
        yield txn
        users.put(txn, User(id=1))
        if has_child:
            docs.put(txn, Doc(id=1, owner=1))
        yield txn
    with db.begin(isolation="serializable") as txn:
        yield txn
        users.delete(txn, 1)
        yield txn
    assert docs.get(db, 1) is None


@pytest.mark.parametrize("has_child", [False, True])
@pytest.mark.parametrize("ending", [["user"], ["doc"], ["user", "doc"]], ids="+".join)
@pytest.mark.parametrize("moment", range(4))
def test_leases_may_end_at_any_moment_after_a_wipe(db, moment, ending, has_child):
    users = Table("user", User, key="id")
    docs = Table("doc", Doc, key="id", index=["owner"], refs={"owner": Ref(users, "cascade")})
    keys = [catalog_key_of(table) for table in (users, docs) if table.schema.name in ending]
    list(story(db, users, docs, has_child=True))
    with db.begin() as txn:
        txn.batch_delete([key for key, _ in txn.scan(b"", b"")])
    for step, txn in enumerate(story(db, users, docs, has_child)):
        for key in keys if step == moment else ():
            Leases.of(backend_of(core_of(txn)), key).revoke()


@pytest.mark.parametrize("wiper", ["writer", "other"])
def test_after_a_range_delete_the_table_is_new_for_all_clients(new_place, wiper):
    url, docs = new_place("served v2").url, Table("doc", Doc, key="id", unique=["owner"])
    with pytikv.connect(url) as writer, pytikv.connect(url) as other:
        docs.put(writer, Doc(id=1, owner=1))
        (writer if wiper == "writer" else other).delete_range(None, None)
        docs.put(writer, Doc(id=2, owner=1))
        assert docs.by(other, owner=1) == Doc(id=2, owner=1)
        docs.put(other, Doc(id=3, owner=3))


def related():
    users = Table("user", User, key="id")
    return users, Table("doc", Doc, key="id", unique=["owner"], refs={"owner": Ref(users, "cascade")})


def written_after_a_wipe(service, users, docs):
    """Leave the rows without any metadata, as a process does whose leases outlast the deletion of all keys."""
    users.put_many(service, [User(id=1), User(id=2)])
    docs.put(service, Doc(id=1, owner=1))
    places = [table.schema.place for table in (users, docs)]
    service.run(lambda txn: txn.batch_delete([key for one in places for key in (one.catalog_key, one.schema_key)]))


@pytest.mark.parametrize("first", ["read", "put", "delete"])
def test_rows_that_were_written_under_an_old_lease_lock_nobody_out(new_place, monkeypatch, first):
    monkeypatch.setattr(leases, "LEASE_S", 0.2)
    url, (users, docs) = new_place("served v2").url, related()
    with pytikv.connect(url) as service, pytikv.connect(url) as suite:
        written_after_a_wipe(service, users, docs)
        if first == "read":
            assert docs.by(suite, owner=1) == Doc(id=1, owner=1)
        if first == "delete":
            users.delete(suite, 1)
        docs.put(suite, Doc(id=2, owner=2))
        with pytest.raises(UniqueViolation):
            docs.put(suite, Doc(id=3, owner=2))
        users.delete(service, 1)
        assert docs.select().all(service) == [docs.by(suite, owner=2)] == [Doc(id=2, owner=2)]


def test_an_index_that_such_rows_lack_is_missing(new_place):
    url, (users, docs) = new_place("served v2").url, related()
    with pytikv.connect(url) as service, pytikv.connect(url) as suite:
        written_after_a_wipe(service, users, docs)
        other = Table("doc", Doc, key="id", index=[("owner", "id")])
        with pytest.raises(SchemaError, match="is missing"):
            other.select(owner=1).all(suite)
