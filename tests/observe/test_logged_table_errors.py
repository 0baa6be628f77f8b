"""Each error of a table's operation is logged once, whether the table or one of its calls has raised it."""

import dataclasses
import io
import json

import pytest

import pytikv
from pytikv.model import Table

pytestmark = pytest.mark.usefixtures("lasting_module_leases")


@dataclasses.dataclass
class User:
    id: int
    email: str
    boss: int | None = None


users = Table("logged_user", User, key="id", unique=["email"])
FAILURES = {
    "missing row": lambda txn: users.select(id=9).one(txn),
    "wrong change": lambda txn: users.update(txn, 1, boss="nobody"),
    "same key": lambda txn: users.insert(txn, User(1, "x")),
    "same email": lambda txn: users.insert(txn, User(3, "a")),
    "changed to the same email": lambda txn: users.update(txn, 2, email="a"),
    "wrong type": lambda txn: users.put(txn, User(3, "c", "nobody")),
    "iterator without an index": lambda txn: users.select(boss=1).iter(txn),
    "several rows": lambda txn: users.select().one(txn),
}
WAYS = {
    "client": lambda db, work: work(db),
    "run": lambda db, work: db.run(work),
    "pessimistic": lambda db, work: db.run(work, pessimistic=True),
}


@pytest.fixture(scope="module")
def db():
    with pytikv.TransactionClient.connect("embedded://:memory:") as client:
        users.put_many(client, [User(1, "a"), User(2, "b")])
        yield client


def warnings_in(stream):
    lines = map(json.loads, stream.getvalue().splitlines())
    return [(line["error_code"], line.get("table")) for line in lines if line["level"] == "WARNING"]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("name", FAILURES)
def test_an_error_of_a_table_is_logged_once(db, name, way):
    stream = io.StringIO()
    with pytikv.logging.json(stream, calls="errors"), pytest.raises(pytikv.TikvError) as caught:
        WAYS[way](db, FAILURES[name])
    assert warnings_in(stream) == [(caught.value.code, users.name)]


@pytest.mark.parametrize("calls", ["errors", "all"])
def test_the_error_of_a_call_is_not_repeated_by_its_table(db, calls):
    stream = io.StringIO()
    with pytikv.logging.json(stream, calls=calls):
        txn = db.begin()
        txn.rollback()
        with pytest.raises(pytikv.TikvError) as caught:
            users.get(txn, 1)
    assert warnings_in(stream) == [(caught.value.code, users.name)]
    assert "txn_get failed" in stream.getvalue()


def test_operations_that_succeed_log_nothing(db):
    stream = io.StringIO()
    with pytikv.logging.json(stream, calls="errors"):
        users.put(db, User(1, "a"))
        users.upsert(db, User(1, "a"))
        users.put_many(db, [User(1, "a"), User(2, "b")])
    assert warnings_in(stream) == []
