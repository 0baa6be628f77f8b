"""Results and errors that a released version pickled, for example into a job queue, still load."""

import base64
import copy
import importlib
import json
import pickle
import pkgutil
import re
import subprocess
import sys
import typing
from pathlib import Path

import pytest
from packaging.version import Version

import pytikv
from pytikv._support.moved import MOVED, MOVED_NAMES
from pytikv.client.txn.backend.interface import GcState
from pytikv.model import CheckReport, Problem, RowExists, Step, Table
from pytikv.model.bulk import LoadReport, Refused
from pytikv.model.export import ExportReport
from pytikv.model.regions import TablePart
from pytikv.model.schemas.schema import StoredSchema
from pytikv.model.storage.table_schema import DeclaredTable
from tests.pickle_samples import USERS, User, results
from tests.support.paths import ROOT
from tests.support.releases import RELEASES, environment_of, files_of

# Each commit pickled the list that the first test unpacks.
PICKLES = json.loads(Path(__file__).with_name("released_pickles.json").read_text())
# The release 0.2.0 pickled the values of `pickle_samples`.
SAMPLES = json.loads(Path(__file__).with_name("released_samples.json").read_text())


@pytest.mark.parametrize("commit", PICKLES)
def test_pickles_of_a_release_load(commit):
    check, load, part, error, gc_state = pickle.loads(base64.b64decode(PICKLES[commit]))
    assert check == CheckReport(rows=3, found=1, problems=[Problem("missing", "age", b"k", b"v")])
    assert load == LoadReport(rows=7)
    assert part == TablePart("user", "f", 5, b"h", b"a", b"z")
    assert (type(error), error.outcome) == (pytikv.DeadlineExceeded, pytikv.Outcome.UNDETERMINED)
    assert gc_state == GcState(0, 0, "")


@pytest.mark.parametrize(
    "value",
    [
        ExportReport(1, 2, notes=["old"]),
        LoadReport(notes=["cp1252"], duplicates=2),
        Problem("unreadable", "", b"k", None, 1, "no age"),
    ],
)
def test_newer_fields_keep_their_values(value):
    assert pickle.loads(pickle.dumps(value)) == value


@pytest.mark.parametrize(
    ("cls", "name"), [(StoredSchema, b"schemas.schema\nSchema"), (DeclaredTable, b"table_schema\nTableSchema")]
)
def test_a_renamed_class_is_pickled_by_the_name_that_releases_know(cls, name):
    pickled = pickle.dumps(cls, protocol=2)
    assert name + b"\n" in pickled
    assert pickle.loads(pickled) is cls


def test_the_report_of_a_load_is_pickled_by_the_names_that_releases_know():
    pickled = pickle.dumps(LoadReport(errors=[Refused(2, "no age")]), protocol=2)
    assert b"pytikv.model.bulk\nLoadReport" in pickled
    assert b"pytikv.model.bulk\nRefused" in pickled
    assert typing.get_type_hints(LoadReport)["error"] == pytikv.TikvError | None


def sample(name):
    return pickle.loads(base64.b64decode(SAMPLES[name]))


@pytest.fixture
def store():
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        yield db


@pytest.fixture
def made(store, tmp_path):
    return results(store, Table("user", User, key="id", index=["age"]), tmp_path / "users.csv")


@pytest.mark.parametrize("name", SAMPLES)
def test_a_sample_of_the_release_has_all_its_fields(name):
    assert repr(pickle.loads(pickle.dumps(sample(name)))) == repr(sample(name))


def test_results_of_the_release_keep_their_values():
    assert sample("check").rows == sample("load").rows == sample("export").rows == 3
    assert ("build", "name") in [(step.action, step.name) for step in sample("plan")]
    assert sample("page").rows == USERS[:2]
    assert type(sample("error")) is RowExists


def test_tables_and_conditions_of_the_release_find_rows(store):
    users = sample("table")
    users.put_many(store, USERS)
    assert list(users.query(store, sample("condition"))) == [USERS[2]]
    assert list(users.query(store, sample("column") < 40)) == [USERS[0]]
    assert list(users.query(store, **sample("keywords"))) == [USERS[1]]
    assert sample("reflected").get(store, 1) == vars(USERS[0])


def test_the_release_loads_our_results(made, tmp_path):
    made["check"].problems.append(Problem("missing", "age", b"k", b"v"))
    made["table"] = Table("user", User, key="id", index=["age"])
    program = "import pickle, sys, pytikv; print(pytikv.__version__, pickle.load(sys.stdin.buffer))"
    env = environment_of("ff8a47f2", tmp_path)
    output = subprocess.check_output([sys.executable, "-c", program], input=pickle.dumps(made), cwd=ROOT, env=env)
    assert output.startswith(b"0.2.0 {'load': LoadReport(rows=3")


@pytest.mark.long
def test_options_of_a_release_load(tmp_path):
    options = "[p.TxnOptions(), p.TxnOptions(priority='low'), p.ReadOptions(task_id=3), p.ClientConfig(timeout=3)]"
    program = f"import pickle, sys, pytikv as p; pickle.dump({options}, sys.stdout.buffer)"
    pickled = subprocess.check_output([sys.executable, "-c", program], env=environment_of("f4ee9b90", tmp_path))
    plain, low, read, config = pickle.loads(pickled)
    assert (plain, low) == (pytikv.TxnOptions(), pytikv.TxnOptions(priority="low"))
    assert (read, config) == (pytikv.ReadOptions(task_id=3), pytikv.ClientConfig(timeout=3))


# pytikv catches these errors itself, so no program has pickled them.
INNER_ERRORS = {"StepTooLarge", "TooManyRanges"}


def errors_of(commit):
    """Return the paths of the subclasses of TikvError in a commit."""
    bases_by_path = {}
    for file in files_of(commit, "src/pytikv/*.py"):
        module = file.at.removeprefix("src/").removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        for name, bases in re.findall(r"^class (\w+)\((.*)\):", file.read_text("utf-8"), re.MULTILINE):
            bases_by_path[module, name] = bases.split(", ")
    found, names = [], ["TikvError"]
    for base in names:
        subclasses = [path for path, bases in bases_by_path.items() if base in bases and path not in found]
        found += subclasses
        names += [name for _, name in subclasses]
    return [f"{module}:{name}" for module, name in found if name not in INNER_ERRORS]


@pytest.mark.long
@pytest.mark.parametrize("version", [version for version, _ in RELEASES if Version(version) >= Version("0.4")])
def test_each_error_of_a_release_is_where_its_pickles_look(version):
    paths = errors_of(dict(RELEASES)[version])
    assert "pytikv.errors:WriteConflict" in paths
    for path in paths:
        assert issubclass(pkgutil.resolve_name(path), pytikv.TikvError), path


def test_a_result_without_changes_stays_false(made):
    assert not pickle.loads(pickle.dumps(made["update_where"]))
    assert not copy.deepcopy(made["update_where"])


@pytest.mark.parametrize("cls", [CheckReport, ExportReport, Problem, Step])
def test_a_class_under_a_former_path_keeps_its_type_hints(cls):
    assert typing.get_type_hints(cls).keys() == cls.__annotations__.keys()


@pytest.mark.parametrize("former", MOVED)
def test_a_former_path_has_the_names_of_the_present_one(former):
    module = importlib.import_module(former)
    for name, value in vars(importlib.import_module(MOVED[former])).items():
        assert name.startswith("_") or getattr(module, name) is value
    assert not hasattr(module, "no_such_name")


@pytest.mark.parametrize("former", MOVED_NAMES)
def test_a_module_keeps_the_classes_that_left_it(former):
    for name in MOVED_NAMES[former]:
        assert pkgutil.resolve_name(f"{former}:{name}").__name__ == name
