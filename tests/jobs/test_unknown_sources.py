"""Where a source is unknown, only other code or constants refuse a worker. Doubts are logged before it writes."""

import importlib
import sys
from concurrent.futures import Executor, Future

import pytest

import pytikv
from pytikv.errors import InvalidArgument
from pytikv.introspection.import_log import IMPORT_LOG
from pytikv.jobs.releases import CallerRelease
from tests.jobs.orders import Order, orders

CALLS_X = "\ndef change(row): return X()"
STATE = {
    "dict": "C = {}\ndef X(): C[1] = 'secret'",
    "list in a tuple": "C = (1, [])\ndef X(): C[1].append('secret')",
    "object": "class Box: pass\nC = Box()\ndef X(): C.held = 'secret'",
    "lazy value": "C = None\ndef X():\n  global C\n  C = C or 'secret'",
    "counter": "C = 0\ndef X():\n  global C\n  C += 1",
    "default": "def X(cache={}): cache[1] = 'secret'",
    "closure": "X = (lambda cache: lambda: cache.append('secret'))([])",
    "class attribute": "class X:\n  made = []\n  def __init__(self): X.made.append('secret')",
    "singleton": "class X:\n  last = None\n  def __init__(self): X.last = self",
    "cached function": "C = []\ndef X(): C.append(lambda: 'secret')",
    "hidden state": "import struct\nC = struct.Struct('i')\ndef X(): return C",
}
CONSTANTS = {
    "function": "def X(): return $",
    "number": "X = $",
    "none": "X = {1: None}.get($, 5)",
    "decimal": "import decimal\nX = decimal.Decimal($)",
    "date": "import datetime\nX = datetime.date(2026, 1, $)",
    "beside a list": "X = ($, [])",
    "default": "def X(cache={}, *, by=$): pass",
    "closure": "X = (lambda by: lambda: by)($)",
    "partial": "import functools\nX = functools.partial(dict, by=$)",
    "enum": "import enum\nclass X(enum.Enum): A = $",
    "frozen object": "import dataclasses as d\n@d.dataclass(frozen=True)\nclass Rule: by: int\nX = Rule($)",
    "frozen slots": "import dataclasses as d\n@d.dataclass(frozen=True, slots=True)\nclass Rule: by: int\nX = Rule($)",
    "model": "import pydantic\nclass X(pydantic.BaseModel): by: int = $",
    "annotation": "class X: by: list[{1: int}.get($, float)]",
    "class of an object": "class Rule: BY = $\nX = Rule()",
    "method in a list": "class Rule:\n  def of(self): return $\nX = [Rule()]",
    "function in a dict": "X = {'a': lambda: 0, 'b': lambda: $}",
}
each_side = pytest.mark.parametrize("unknown", ["caller", "worker", "caller and worker"])


@pytest.fixture
def imported(tmp_path, monkeypatch):
    """Imports a module as a new process would, and returns its function."""

    def forget():
        sys.modules.pop("job_cell", None)
        IMPORT_LOG._imported.pop("job_cell", None)

    def load(source, is_unknown):
        forget()
        (tmp_path / "job_cell.py").write_text(source)
        importlib.invalidate_caches()
        module = importlib.import_module("job_cell")
        if is_unknown:
            # So it is for a new file that was imported before pytikv.
            del IMPORT_LOG._imported["job_cell"]
            IMPORT_LOG._package_imported_at.pop("job_cell")
        return module.change

    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.syspath_prepend(tmp_path)
    yield load
    forget()


@each_side
@pytest.mark.parametrize("used", ["caller", "worker"])
@pytest.mark.parametrize("case", STATE)
def test_state_gives_a_warning_without_its_value(imported, case, used, unknown):
    def start(side):
        function = imported(STATE[case] + CALLS_X, side in unknown)
        if side == used:
            function(None)
        return function

    of_caller = CallerRelease([start("caller")])
    start("worker")
    text = str(of_caller.warnings())
    assert text.count("its own value of job_cell.") == 1
    assert "secret" not in text


@each_side
@pytest.mark.parametrize("case", CONSTANTS)
def test_other_code_or_another_constant_is_refused(imported, case, unknown):
    source = CONSTANTS[case] + CALLS_X
    of_caller = CallerRelease([imported(source.replace("$", "1"), "caller" in unknown)])
    imported(source.replace("$", "1"), "worker" in unknown)
    assert of_caller.require_same() == []
    imported(source.replace("$", "22"), "worker" in unknown)
    with pytest.raises(InvalidArgument, match=r"job_cell\.X differs"):
        of_caller.require_same()


def test_a_module_that_only_the_worker_has_imported_gives_a_warning(imported):
    def change(row):
        return importlib.import_module("job_cell")

    imported(CALLS_X, False)
    del sys.modules["job_cell"]
    of_caller = CallerRelease([change])
    imported(CALLS_X, True)
    assert "another version of module job_cell" in of_caller.warnings()[0]


class AtOnce(Executor):
    def submit(self, function, /, *args):
        future = Future()
        future.set_result(function(*args))
        return future


@pytest.mark.parametrize("is_unknown", [False, True])
def test_a_value_that_is_too_large_is_logged_once_before_the_first_step(
    imported, new_place, monkeypatch, caplog, is_unknown
):
    monkeypatch.setattr("pytikv.introspection.used_globals.MAX_OBJECTS", 500)
    source = (
        "import logging\nRATES = list(range(999))\ndef change(row):\n"
        "  logging.getLogger('job').warning('changes a row')\n  return {'raised': row.raised + RATES[1]}"
    )
    place = new_place("served v2")
    with pytikv.connect(place.url, **place.options) as db:
        orders().put_many(db, [Order(id, 0, []) for id in range(6)])
        orders().select().backfill(db, imported(source, is_unknown), executor=AtOnce(), batch=2)
        assert orders().select().allow_scan().values("raised").all(db) == [1] * 6
    assert caplog.text.count("its own value of job_cell.RATES") == 1
    assert caplog.text.index("job_cell.RATES") < caplog.text.index("changes a row")
