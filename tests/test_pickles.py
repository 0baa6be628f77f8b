"""Results, errors, options and declarations survive a pickle round trip, as on their way to a worker process."""

import copy
import dataclasses
import pickle

import pytest

import pytikv
from pytikv.backup import BackupInfo, Report
from pytikv.client.txn.backend.interface import GcState
from pytikv.model import CheckReport, Desc, Index, Problem, Progress, RowExists, Table
from pytikv.model.bulk import LoadReport, Refused, load
from pytikv.model.export import ExportReport, export
from pytikv.model.regions import regions
from pytikv.model.storage.walk import FinishedBefore
from pytikv.observe import report

pytestmark = pytest.mark.python_version


@dataclasses.dataclass
class User:
    id: int
    age: int
    name: str


USERS = [User(1, 30, "Ada"), User(2, 40, "Bob"), User(3, 50, "Cy")]


def round_trip(value):
    return pickle.loads(pickle.dumps(value))


@pytest.fixture
def store():
    with pytikv.connect("embedded://:memory:") as db:
        yield db


@pytest.fixture
def users():
    return Table("user", User, key="id", index=["age"])


@pytest.mark.parametrize(
    "value",
    [
        BackupInfo("folder", "empty"),
        CheckReport(rows=3, found=1, problems=[Problem("unreadable", "", b"k", None, 1, "no age")]),
        ExportReport(1, 2, notes=["old"]),
        FinishedBefore(0, 0, None),
        GcState(1, 2, "owner"),
        LoadReport(notes=["cp1252"], duplicates=2, errors=[Refused(2, "no age")]),
        Progress(3, 2, b"k"),
        Report(),
        pytikv.ClientConfig(timeout=3, isolation="SI"),
        pytikv.ReadOptions(task_id=3),
        pytikv.RetryPolicy(),
        pytikv.TxnOptions(priority="low"),
        report.Report(seconds=1.5, read_conflicts=2),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_value_keeps_its_class_and_its_fields(value):
    for copied in (round_trip(value), copy.deepcopy(value)):
        assert (type(copied), copied) == (type(value), value)


def test_the_results_of_calls_keep_their_fields(store, users, tmp_path):
    by_name = Table("user", User, key="id", index=["age", "name"])
    results = [load(store, users, USERS), by_name.build_index(store, "name")]
    results += [by_name.check(store), by_name.index_states(store), regions(store, by_name)]
    results += [by_name.select(by_name.c.age == 30).explain(store), by_name.select().limit(2).page(store)]
    results += [export(store, by_name, tmp_path / "users.csv"), Index(Desc("age"))]
    with pytest.raises(RowExists) as caught:
        by_name.insert(store, USERS[0])
    for result in (*results, caught.value):
        assert repr(round_trip(result)) == repr(result)


def test_unpickled_tables_and_conditions_find_rows(store, users):
    table, age = round_trip((users, users.c.age))
    table.put_many(store, USERS)
    condition = round_trip((users.c.age > 30) & ((users.c.id == 1) | ~users.c.name.startswith("B")))
    assert table.select(condition).all(store) == [USERS[2]]
    assert table.select(age < 40).all(store) == [USERS[0]]
    assert round_trip(Table.reflect(store, "user")).get(store, 1) == vars(USERS[0])
