"""No value reaches a log, a span or a metric, and the texts of errors appear there without keys."""

import contextlib
import dataclasses
import errno
import io
import json
import logging
import pickle
import re
from decimal import Decimal
from pathlib import Path
from typing import Annotated

import msgspec
import prometheus_client
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

import pytikv
from pytikv.client.regions.store_errors import raw_error
from pytikv.codec.tuples import encode
from pytikv.errors import format_key
from pytikv.model import Migrations, Ref, RowError, Table, UniqueViolation, bulk
from pytikv.observe import slow_log
from pytikv.observe.redaction import redacted_error, without_keys
from pytikv.observe.slow_log import RateLimit
from pytikv.tools.doctor.operations import NOTE_PREFIX
from tests.observe.exporters import exporter, provider
from tests.support.command_line import run, url
from tests.support.crowds import in_simulation, sim

__all__ = ["exporter", "provider", "run", "sim", "url"]

MARK = "zq7mark"
KEY = MARK.encode()


@dataclasses.dataclass
class User:
    id: str
    email: str
    pin: Annotated[str, msgspec.Meta(min_length=12)] = "long enough to pass"
    age: int = 0
    revision: int = 0


class Card(pydantic.BaseModel):
    id: int
    owner: str
    number: str = ""

    @pydantic.field_validator("number")
    @classmethod
    def has_only_digits(cls, number):
        if number and not number.isdigit():
            raise ValueError(f"{number} is no number")
        return number


users = Table("redacted_user", User, key="id", unique=["email"], revision="revision")
cards = Table("redacted_card", Card, key="id", index=["owner"], refs={"owner": Ref(users)})


@pytest.fixture
def written(exporter, caplog, monkeypatch):
    """A function that returns all that went to the JSON log, to a plain handler, to spans and to metrics."""
    monkeypatch.setattr(slow_log._sink, "_limit", RateLimit(1_000_000))
    stream = io.StringIO()
    registry = prometheus_client.CollectorRegistry()

    def text():
        spans = [span.to_json() for span in exporter.get_finished_spans()]
        records = [repr(vars(record)) for record in caplog.records if record.name.startswith("pytikv")]
        metrics = prometheus_client.generate_latest(registry).decode()
        return "\n".join([stream.getvalue(), caplog.text, *records, *spans, metrics])

    pytikv.metrics.install(registry)
    with pytikv.logging.json(stream, "DEBUG", root=True, calls="all"):
        yield text
    pytikv.metrics.uninstall(registry)


@pytest.fixture
def db(written):
    with pytikv.connect("embedded://:memory:", slow_log=1e-9) as client:
        users.put_many(client, [User(MARK, MARK), User("other", "other")])
        cards.put(client, Card(id=1, owner=MARK))
        yield client


def refuse(row):
    raise ValueError(f"cannot use {MARK}")


def conflict_at_a_unique_value(db):
    first, second = db.begin(), db.begin()
    users.insert(first, User("first", f"{MARK}2"))
    users.insert(second, User("second", f"{MARK}2"))
    first.commit()
    second.commit()


def insert_twice(txn):
    txn.insert(KEY, KEY)
    txn.insert(KEY, KEY)


def write_batch(db):
    with db.batch() as batch:
        batch.put(users, User("new", MARK))


FAILURES = {
    "constraint": lambda db: users.insert(db, User("new", "new", pin=MARK)),
    "type": lambda db: users.update(db, "other", age=MARK),
    "bytes": lambda db: users.update(db, "other", pin=KEY),
    "same key": lambda db: users.insert(db, User(MARK, "new")),
    "same unique value": lambda db: users.update(db, "other", email=MARK),
    "stale revision": lambda db: users.put(db, User(MARK, MARK, revision=7)),
    "missing parent": lambda db: cards.put(db, Card(id=2, owner=f"{MARK}2")),
    "children": lambda db: users.delete(db, MARK),
    "wrong key": lambda db: cards.get(db, MARK),
    "pydantic validator": lambda db: cards.update(db, 1, number=MARK),
    "pydantic in a transaction": lambda db: db.run(lambda txn: Card(id=MARK, owner="")),
    "function of a transaction": lambda db: db.run(refuse),
    "file of a transaction": lambda db: db.run(lambda txn: open(f"/missing/{MARK}").close()),
    "function of a query": lambda db: users.select(refuse).allow_scan().all(db),
    "function of a job": lambda db: users.select().backfill(db, refuse),
    "result of a job": lambda db: users.select().backfill(db, lambda row: {"age": MARK}),
    "batch": write_batch,
    "load": lambda db: bulk.load(db, users, [User("new", "new", pin=MARK)]),
    "conflict": conflict_at_a_unique_value,
    "plain key": lambda db: db.run(insert_twice),
}


@pytest.mark.parametrize("name", FAILURES)
def test_only_the_caller_sees_the_value_of_a_failed_call(db, written, exporter, name):
    exporter.clear()
    with pytest.raises(Exception, match=MARK):
        FAILURES[name](db)
    assert exporter.get_finished_spans()
    assert MARK not in written()


def test_an_error_appears_with_its_class_table_and_field(db, written, exporter):
    with pytest.raises(RowError):
        FAILURES["constraint"](db)
    summary = "RowError (table 'redacted_user', field 'pin')"
    assert f"failed: {summary}" in written()
    assert summary in [span.status.description for span in exporter.get_finished_spans()]


def test_a_batch_that_only_logs_its_errors_shows_no_value(written):
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        users.put(db, User("first", MARK))
        # The block's own error is raised, so the batch can only log its errors.
        with contextlib.suppress(KeyError), db.batch(max_items=1) as batch:
            batch.put(users, User("new", MARK))
            raise KeyError
    assert "The first error: UniqueViolation (table 'redacted_user', index 'email')" in written()
    assert MARK not in written()


def test_the_first_row_of_a_file_without_a_header_is_not_logged(written, tmp_path):
    (tmp_path / "users.csv").write_text(f"1,{MARK}\n2,b\n")
    with pytikv.TransactionClient.connect("embedded://:memory:") as db, pytest.raises(ValueError, match="no header"):
        bulk.load(db, users, tmp_path / "users.csv")
    assert MARK not in written()


@pytest.mark.parametrize("source", ["file", "mapping"])
def test_the_keys_of_an_object_of_rows_are_not_logged(written, tmp_path, source):
    rows_by_key = {MARK: {"email": "a"}}
    (tmp_path / "users.json").write_text(json.dumps(rows_by_key))
    with (
        pytikv.TransactionClient.connect("embedded://:memory:") as db,
        pytest.raises(pytikv.IncompleteWrite, match=MARK),
    ):
        bulk.load(db, users, tmp_path / "users.json" if source == "file" else [rows_by_key])
    assert MARK not in written()


def test_a_declaration_that_does_not_fit_is_logged_with_its_remedy(db, written, tmp_path):
    files = Migrations(tmp_path)
    files.make([Table("redacted_early", Salary, key="id")], "initial")
    files.apply(db)
    with pytest.raises(pytikv.ConfigError, match="schema apply") as caught:
        Table("redacted_early", Card, key="id").get(db, 1)
    assert str(caught.value) in written()


def test_maintain_reports_failures_without_their_rows(run, url, tmp_path):
    with pytikv.connect(url) as db:
        files, table = Migrations(tmp_path / "migrations"), Table("redacted_maintained", User, key="id")
        files.make([table], "initial")
        files.apply(db)
        table.put_many(db, [User("a", MARK), User("b", MARK)])
        files.make([Table(table.name, User, key="id", unique=["email"])], "unique")
        with pytest.raises(pytikv.TikvError, match=MARK):
            files.apply(db, stopped=True)
        db.run(lambda txn: txn.put(NOTE_PREFIX + KEY, b"damaged"))
    printed = str(run("maintain", "--once", "--json"))
    assert "a step has failed" in printed
    assert "the reserved key ? is not a valid" in printed
    assert MARK not in printed
    assert f"a row with '{MARK}'" in run("doctor", "--json").out


def test_a_raw_call_shows_neither_key_nor_value(written):
    with pytikv.RawClient.connect("embedded://:memory:") as kv:
        kv.put(KEY, KEY)
        with pytest.raises(pytikv.InvalidArgument, match=MARK):
            kv.increment(KEY)
    assert "raw_increment failed: InvalidArgument" in written()
    assert MARK not in written()


def test_a_load_logs_its_bad_rows_without_cells(db, written, tmp_path):
    path = tmp_path / "users.csv"
    path.write_text(f"id,email,age\n1,{MARK}2,1\n2,b,{MARK}\n")
    report = bulk.load(db, users, path, max_errors=5)
    assert MARK in report.errors[0].reason
    assert "the first in line 3" in written()
    assert MARK not in written()


@dataclasses.dataclass
class Salary:
    id: int
    amount: Decimal


def test_the_notes_on_numbers_are_logged_without_their_examples(db, caplog, tmp_path):
    cells = ["319.500", "319.250"]
    for number, cell in enumerate(cells):
        (tmp_path / f"{number}.csv").write_text(f"id,amount\n{number},{cell}\n")
    report = bulk.load(db, Table("redacted_salary", Salary, key="id"), tmp_path)
    [line] = [record.message for record in caplog.records if "column 'amount'" in record.message]
    assert cells[0] in report.notes[0]
    assert "319" not in line


@pytest.mark.parametrize("result", ["int(row['owner'])", "{'id': row['owner']}", "{'number': [row['owner']]}"])
def test_a_failed_migration_logs_no_row(db, written, tmp_path, result):
    table = Table("redacted_managed", Card, key="id")
    files = Migrations(tmp_path)
    files.make([table], "initial")
    files.apply(db)
    table.put(db, Card(id=1, owner=MARK))
    (tmp_path / "0002_convert.py").write_text(
        "from pytikv.model.migrations import Backfill\n"
        "parent = '0001_initial'\n"
        f"def convert(row):\n    return {result}\n"
        "before = [Backfill('redacted_managed', convert)]\n"
    )
    for _ in range(2):
        with pytest.raises((ValueError, pytikv.TikvError)):
            files.apply(db)
    assert "0002_convert" in written()
    assert MARK not in written()


def test_a_traceback_keeps_its_frames_and_classes(written):
    try:
        try:
            refuse(None)
        except ValueError as error:
            raise RowError(MARK, table="user") from error
    except RowError:
        logging.getLogger("pytikv").exception("background work failed")
    for part in "in refuse", "ValueError", "RowError (table 'user')", '"error_code":"RowError"':
        assert part in written()
    assert MARK not in written()


@in_simulation
async def test_a_wait_at_an_index_names_no_entry(written, sim):
    db = await sim.connect(slow_log=1e-9)
    table = Table("redacted_crowd", User, key="id", index=["email"])
    await table.put(db, User("first", ""))

    async def join(txn, name):
        await table.select(email=MARK).count(txn)
        await table.put(txn, User(name, MARK))

    await sim.rt.gather(*(db.run(join, name) for name in "abc"))
    assert "turn wait the range from ? to ? of index 'email'" in written()
    assert MARK not in written()


@pytest.mark.parametrize(("parts", "index"), [(("omitted", MARK), "index 'omitted' of "), ((0, MARK), ""), ((), "")])
def test_a_key_gives_way_to_its_table_and_index(parts, index):
    users = Table("redacted_omitting", User, key="id")
    key = format_key(encode((users.name, *parts)))
    assert without_keys(f"key {key} is locked") == f"key ? of {index}table 'redacted_omitting' is locked"


@in_simulation
async def test_a_timeout_does_not_repeat_the_value_of_an_earlier_conflict(sim, written):
    db = await sim.connect()
    taken = UniqueViolation(f"a row has {MARK}", table="user", index="email")
    taken.retryable = True
    errors = [pytikv.DeadlineExceeded("no response came"), taken]

    async def fail(txn):
        raise errors.pop()

    with pytest.raises(pytikv.DeadlineExceeded, match=MARK) as caught:
        await db.run(fail, attempts=2)
    text = redacted_error(pickle.loads(pickle.dumps(caught.value)))
    assert "The last: UniqueViolation (table 'user', index 'email'). Then: no response came" in text
    assert MARK not in written()


class OutOfCredit(pytikv.TransactionAborted):
    pass


def caused_by(cause):
    error = pytikv.TransactionAborted(f"a part was not written: {cause}")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (pytikv.ConnectionFailed("s1:20160 has refused"), "s1:20160 has refused"),
        (ConnectionResetError("the peer has left"), "the peer has left"),
        (OSError(errno.ENOENT, "No such file", MARK), "[Errno 2] No such file"),
        (PermissionError(MARK), "PermissionError"),
        (OutOfCredit(MARK), "OutOfCredit"),
        (pytikv.WrongType(MARK), "WrongType (code InvalidArgument)"),
        (caused_by(pytikv.InvalidArgument(MARK)), "a part was not written: InvalidArgument"),
        (raw_error("the engine is stopped"), "the engine is stopped"),
        (raw_error("Mvcc(Broken { short_value: 7A71 })"), "Mvcc(Broken ..."),
        (raw_error(f"bad key {KEY!r}"), "bad key ..."),
    ],
)
def test_an_error_keeps_as_much_of_its_text_as_is_safe(error, text):
    assert redacted_error(error) == text


keys = st.binary(max_size=8) | st.text("b'\"\\ ", max_size=8).map(str.encode)


@given(keys, keys)
def test_any_key_is_taken_out_of_a_text(start, end):
    text = "the job's range from {} to {} of table 'b' or 'club' has changed"
    assert without_keys(text.format(format_key(start), format_key(end))) == text.format("?", "?")


def test_every_logger_of_the_library_hides_keys(caplog):
    sources = [path.read_text("utf-8") for path in Path(pytikv.__file__).parent.rglob("*.py")]
    names = {name for text in sources for name in re.findall(r'getLogger\("(pytikv[^"]*)"\)', text)}
    # Simulations have no user's data.
    names.remove("pytikv.testing")
    remarks = ["from b'token' on", 'key "746F6B656EFF" at 461234567890123456', "Lock { key: [116, 111] }"]
    for name in names:
        caplog.clear()
        logging.getLogger(name).warning("%s; %s; %s; %s", *remarks, KeyError("token"))
        assert caplog.messages == ['from ? on; key "?" at 461234567890123456; Lock { key: ? }; KeyError'], name
