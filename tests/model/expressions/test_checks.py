"""The checks of a table refuse a row on every way that writes one."""

import dataclasses
import datetime
import pickle

import pytest

from pytikv import WrongType
from pytikv.model import CheckViolation, Ref, RowError, SchemaError, Table, bulk, columns
from tests.model.expressions.users import ANN, BOB, IS_LIVE, User, c
from tests.model.rows.batch_writes import failing_batch
from tests.support.unstored_tables import put_unstored

CHECKS = {"credit": c.credit >= c.spent, "tags": c.tags.length() <= 2}
IN_DEBT = User(9, "new", credit=-1)


@pytest.fixture
def users(db):
    table = pickle.loads(pickle.dumps(Table("user", User, key="id", checks=CHECKS)))
    table.put_many(db, [ANN, BOB])
    return table


WRITES = {
    "put": lambda users, db: users.put(db, IN_DEBT),
    "insert_many": lambda users, db: users.insert_many(db, [User(8, "fine"), IN_DEBT]),
    "update": lambda users, db: users.update(db, 1, spent=c.spent + 6),
    "update_many": lambda users, db: users.update_many(db, {3: {"spent": 6}, 1: {"spent": 6}}),
    "upsert": lambda users, db: users.upsert(db, ANN, update={"credit": -1}),
    "query": lambda users, db: users.select(c.id > 0).update(db, spent=6),
    "backfill": lambda users, db: users.select().backfill(db, lambda user: {"spent": 99}),
}


@pytest.mark.parametrize("write", WRITES)
def test_a_write_that_fails_a_check_changes_nothing(db, users, write):
    with pytest.raises(CheckViolation, match="check 'credit' of table 'user'"):
        WRITES[write](users, db)
    assert users.select().all(db) == [ANN, BOB]


def test_the_error_names_the_check_and_the_transaction_goes_on(db, users):
    with db.begin() as txn:
        with pytest.raises(CheckViolation, match=r"credit=-1 and spent=0: it requires c\.credit >= c\.spent") as raised:
            users.put(txn, IN_DEBT)
        users.update(txn, 1, credit=None)
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.table, error.check, error.field, error.key) == ("user", "credit", "credit, spent", 9)
    assert users.get(db, 1).credit is None


def test_a_batch_keeps_the_put_before_a_refused_one(db, users):
    with failing_batch(db) as batch:
        batch.put(users, User(9, "fine"))
        batch.put(users, IN_DEBT)
    assert users.get(db, 9).email == "fine"


def test_a_load_skips_the_rows_that_fail(db, users):
    bulk.load(db, users, [User(8, "fine"), IN_DEBT, User(10, "fine")], max_errors=1)
    assert users.select().values("id").all(db) == [1, 3, 8, 10]


def test_a_check_reads_the_fields_of_groups(db):
    users = Table("user", User, key="id", checks=CHECKS, groups={"more": ["credit"]})
    users.put(db, ANN)
    with pytest.raises(CheckViolation):
        users.update(db, 1, spent=6)


def test_a_check_stops_a_delete_that_would_set_none(db):
    refs = {"deleted": Ref("user", "set_null")}
    users = Table("user", User, key="id", index="deleted", refs=refs, checks={"kept": ~IS_LIVE})
    users.put_many(db, [User(1, "a", deleted=1), User(2, "b", deleted=1)])
    with pytest.raises(CheckViolation):
        users.delete(db, 1)
    assert users.select().count(db) == 2


def test_a_row_that_is_older_than_a_check_can_be_corrected_and_deleted(db):
    put_unstored(db, Table("user", User, key="id"), IN_DEBT, dataclasses.replace(IN_DEBT, id=10))
    users = Table("user", User, key="id", checks=CHECKS)
    with pytest.raises(CheckViolation):
        users.update(db, 9, email="other")
    assert users.update(db, 9, credit=0).credit == 0
    assert users.delete(db, 10)


@pytest.mark.parametrize(
    ("checks", "text"),
    [
        ([c.credit > 0], "must be a dict"),
        (c.credit > 0, "must be a dict"),
        ({"a b": c.credit > 0}, "not a valid name for a check"),
        ({"a": lambda user: True}, "check 'a': the condition must compare a column"),
        ({"a": c.domain == "x"}, "check 'a' cannot use the property"),
    ],
)
def test_a_wrong_declaration_is_refused(checks, text):
    with pytest.raises(SchemaError, match=text):
        Table("user", User, key="id", checks=checks)


def test_a_check_cannot_read_other_rows(users):
    with pytest.raises(SchemaError, match="only its own row"):
        Table("other", User, key="id", checks={"a": c.id.in_(users.select().values("id"))})


def test_a_check_refuses_an_expired_row_that_would_not_be_stored(db):
    Code = dataclasses.make_dataclass("Code", [("id", int), ("code", str), ("until", datetime.datetime | None)])
    codes = Table("code", Code, key="id", unique=["code"], expires="until", checks={"id": columns(Code).id > 0})
    codes.put(db, Code(1, "taken", None))
    with pytest.raises(CheckViolation):
        codes.put(db, Code(0, "taken", datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)))


def test_a_check_with_a_sum_is_told_what_works(db):
    with pytest.raises(WrongType, match=r"A query can .* A check takes neither: .*__post_init__"):
        Table("user", User, key="id", checks={"sum": c.credit + c.spent <= 10})

    @dataclasses.dataclass
    class Limited(User):
        def __post_init__(self):
            if self.credit + self.spent > 10:
                raise ValueError("the sum is too high")

    users = Table("user", Limited, key="id")
    users.put(db, Limited(1, "a", credit=5))
    with pytest.raises(RowError, match="the sum is too high"):
        users.update(db, 1, spent=6)
    assert users.get(db, 1).spent == 0
