"""A client in place of a transaction or snapshot."""

import dataclasses
import datetime
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.client.txn import one_line_calls
from pytikv.model import RowExists, Table, UniqueViolation
from pytikv.model.batch import multi_get
from pytikv.model.patterns import Counter, Lease


@dataclasses.dataclass
class User:
    id: int
    email: str
    city: str = ""
    note: str = ""


@pytest.fixture
def users():
    return Table("user", User, key="id", unique=["email"])


def test_each_call_commits_and_each_read_sees_the_newest_data(driver, users):
    db, do = driver.db, driver.do
    do(users.insert(db, User(1, "a")))
    do(users.put(db, User(2, "b")))
    do(users.put_many(db, iter([User(3, "c")])))
    do(users.insert_many(db, iter([User(4, "d")])))
    assert do(users.update(db, 1, city="Oslo")) == do(users.get(db, 1)) == User(1, "a", "Oslo")
    assert do(users.delete(db, 2))
    assert do(users.delete_many(db, iter([2, 3]))) == 1
    assert do(users.get_many(db, [2, 3, 4], fields=["email"])) == [None, None, {"email": "d"}]
    assert do(users.exists(db, 4))
    assert do(multi_get(db, {users: [4]})) == {users: [User(4, "d")]}
    counter = Counter("visits")
    do(counter.add(db, 3))
    assert do(counter.value(db)) == 3


def test_a_refused_call_writes_nothing(driver, users):
    db, do = driver.db, driver.do
    do(users.insert(db, User(1, "a")))
    with pytest.raises(RowExists):
        do(users.insert(db, User(1, "b")))
    with pytest.raises(UniqueViolation):
        do(users.put_many(db, [User(2, "b"), User(3, "a")]))
    assert do(users.get_many(db, [1, 2, 3])) == [User(1, "a"), None, None]


def test_calls_that_lock_need_a_transaction(driver, users):
    calls = [
        lambda: users.get_for_update(driver.db, 1),
        lambda: users.get_many_for_update(driver.db, [1]),
        lambda: Lease("leader").guard(driver.db),
    ]
    for call in calls:
        with pytest.raises(pytikv.WrongType, match="needs a transaction, because its locks end with it"):
            call()


def test_conflicts_are_retried(db, users):
    users.insert(db, User(1, "a"))

    def change(field):
        for number in range(50):
            users.update(db, 1, **{field: str(number)})

    with ThreadPoolExecutor() as pool:
        list(pool.map(change, ["city", "note"]))
    assert users.get(db, 1) == User(1, "a", "49", "49")


@pytest.mark.parametrize("keys", ["tuple", "text"])
@pytest.mark.parametrize("kind", ["huge", "time"])
def test_the_early_read_of_a_unique_value_adds_no_error_to_an_update(db, keys, kind):
    table = Table("user", User, key="id", unique=["email"], keys=keys)
    earliest = datetime.datetime.min.replace(tzinfo=datetime.timezone(datetime.timedelta(hours=5)))
    assert table.update(db, 1, email=10**5000 if kind == "huge" else earliest) is None


@dataclasses.dataclass
class Ticket:
    id: int
    seat: int = 0
    until: datetime.datetime | None = None


@pytest.mark.parametrize(
    ("write", "subject", "isolation", "has_many_rows"),
    [
        (lambda t, db: t.put(db, Ticket(1)), ("put", None), None, None),
        (lambda t, db: t.put_many(db, [Ticket(1)]), ("put_many", None), None, True),
        (lambda t, db: t.insert(db, Ticket(1)), ("insert", None), "SI", None),
        (lambda t, db: t.insert_many(db, [Ticket(1)]), ("insert_many", None), "SI", True),
        (lambda t, db: t.update(db, 1, seat=2), ("update", 1), None, None),
        (lambda t, db: t.update_many(db, {1: {"seat": 2}}), ("update_many", None), None, True),
        (lambda t, db: t.upsert(db, Ticket(1)), ("upsert", None), None, None),
        (lambda t, db: t.upsert_many(db, [Ticket(1)]), ("upsert_many", None), None, True),
        (lambda t, db: t.delete(db, 1), ("delete", 1), "SI", False),
        (lambda t, db: t.delete_many(db, [1]), ("delete_many", None), "SI", True),
        (lambda t, db: t.select(id=1).update(db, seat=2), ("update", None), None, True),
        (lambda t, db: t.select(id=1).delete(db), ("delete", None), None, True),
    ],
)
def test_each_write_gets_its_isolation_and_retries(db, monkeypatch, write, subject, isolation, has_many_rows):
    """An isolation of None is the client's. Without `has_many_rows`, the write never takes locks."""
    tickets, runs = Table("ticket", Ticket, key="id", expires="until"), []
    tickets.put(db, Ticket(0))

    client, escalations = pytikv.AsyncTransactionClient, []
    run, run_escalating = client._run, one_line_calls.run_escalating

    def noting_run(db, attempt, args, tries, options):
        runs.append((args[1:], options().isolation, options().causal))
        return run(db, attempt, args, tries, options)

    def noting_escalation(*args, **options):
        escalations.append(options["has_many_rows"])
        return run_escalating(*args, **options)

    monkeypatch.setattr(client, "_run", noting_run)
    monkeypatch.setattr(one_line_calls, "run_escalating", noting_escalation)
    write(tickets, db)
    assert runs == [(subject, isolation or "serializable", True)]
    assert escalations == ([] if has_many_rows is None else [has_many_rows])
