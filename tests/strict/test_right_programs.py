"""A check that cannot tell a right program from a wrong one raises only for strict clients, and warns the others."""

import subprocess
import sys

import pydantic
import pytest

from pytikv import InvalidArgument, TransactionClient
from pytikv.model import Not, QueryWarning, RowError, Table, apply, plan
from tests.strict import right_programs
from tests.strict.right_programs import PROGRAMS, Address, Order, Place, audits, c, orders
from tests.support.command_line import run, url  # noqa: F401 (fixtures)
from tests.support.releases import RELEASES, environment_of

COMMITS = dict(RELEASES)
DOUBTFUL = [program for program, warning in PROGRAMS.items() if warning]
CLEAR = [program for program, warning in PROGRAMS.items() if not warning]


@pytest.fixture
def db(new_place):
    with new_place().connect() as client:
        orders.put(client, Order(1))
        yield client


@pytest.mark.long(after=1)
@pytest.mark.parametrize("program", DOUBTFUL)
def test_only_a_strict_client_raises(program):
    with pytest.warns((UserWarning, RuntimeWarning), match=PROGRAMS[program]):
        program()
    with pytest.raises((RowError, InvalidArgument), match=PROGRAMS[program]):
        program(strict=True)


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("program", CLEAR)
def test_a_program_with_one_meaning_gets_no_warning(program, strict):
    program(strict=strict)


@pytest.mark.long
@pytest.mark.process
def test_version_0_2_gives_the_same_results(tmp_path):
    command = [sys.executable, "-P", "-W", "error", right_programs.__file__]
    assert subprocess.check_output(command, env=environment_of(COMMITS["0.2.0"], tmp_path), timeout=100) == b"0.2.0\n"


def test_no_client_changes_rows_by_a_negation_without_a_possible_value(db):
    conditions = [
        c.past != ["held"],
        ~c.past.in_([["held"], ["open", "lost"]]),
        ~((c.code == "held") | (c.id == 7)),
        (c.code != "held") & (c.status != "paid"),
        (c.code != "held") | (c.code == "open"),
    ]
    keywords = [
        {"status": Not("held")},
        {"status": Not(["held", "lost"])},
        {"status": Not([None, "held"])},
        {"status": Not(Not(Not("held")))},
        {"past": Not("held")},
    ]
    for where in (*conditions, *keywords):
        with pytest.raises(RowError, match="nothing was changed"):
            orders.delete_where(db, where=where, scan=True)
        with pytest.raises(RowError, match="nothing was changed"):
            orders.update_where(db, {"note": "new"}, where=where, scan=True)
        with pytest.warns(QueryWarning) as caught:
            assert orders.count(db, where=where, scan=True) == 1
        assert [one.filename for one in caught] == [__file__]
    assert orders.get(db, 1) == Order(1)


def test_select_has_the_strict_rules_for_every_client(db):
    for condition in (c.past == ["held"], c.note == c.color.name, c.place["name"] == c.place.name):
        with pytest.raises(RowError, match=r"contain 'held'|name of the column itself"):
            orders.select(condition)
    with pytest.raises(RowError, match="contain 'held'"):
        orders.select(id=9).update(db, status="held")
    assert audits.select(field=c.color.name).all(db) == []


def test_no_client_stores_an_impossible_value(db):
    for changes in ({"status": "held"}, {"past": ["held"]}, {"place": Place(status="held")}):
        with pytest.raises(RowError, match="held"):
            orders.update(db, 1, **changes)
        with pytest.raises(RowError, match="held"):
            orders.update_where(db, changes, id=1)
    assert orders.get(db, 1) == Order(1)


def test_a_plain_model_refuses_a_surplus_key_for_every_client(db):
    table = Table("plain", pydantic.create_model("Plain", id=int, homes=(dict[str, list[Address]], {})), key="id")
    table.put(db, table.cls(id=1))
    with pytest.raises(RowError, match="no field 'latitude'"):
        table.update(db, 1, homes={"old": [{"name": "Rome", "latitude": 41.9}]})


SHAPES = """
import typing, pydantic
from pytikv.model import Table

Inner = pydantic.create_model("Inner", city=(str, ""))

@pydantic.dataclasses.dataclass
class Data:
    city: str = ""

class Checked(Inner):
    @pydantic.model_validator(mode="after")
    def check(self):
        return self

class Row(pydantic.BaseModel, frozen=True):
    id: int
    data: Data | None = None
    union: Inner | list[Inner] | None = None
    checked: Checked | None = None

class Document(pydantic.BaseModel, extra="forbid"):
    id: int
    numbers: pydantic.Json[list[int]] = "[]"
    inner: pydantic.Json[Inner] | None = None
    code: typing.Annotated[str, pydantic.StringConstraints(to_lower=True)] = ""

rows, documents = Table("row", Row, key="id"), Table("document", Document, key="id")
"""
APPLY = """
import sys, pytikv, pytikv.model, shapes
with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    shapes.documents.put(db, shapes.Document(id=1, numbers="[1]"))
    pytikv.model.apply(db, [shapes.rows, shapes.documents])
"""


@pytest.fixture
def shapes(tmp_path, monkeypatch):
    (tmp_path / "shapes.py").write_text(SHAPES)
    monkeypatch.setenv("PYTIKV_TABLES", "shapes")
    monkeypatch.syspath_prepend(tmp_path)
    yield __import__("shapes")
    del sys.modules["shapes"]


@pytest.mark.long(after=1)
@pytest.mark.parametrize("field", ["data", "union", "checked"])
def test_commands_refuse_a_surplus_member_only_if_they_are_strict(run, shapes, field):  # noqa: F811 (a fixture)
    value = '{"city": "Rome", "latitude": 41.9}'
    for words in (
        ["put", "row", f'{{"id": 1, "{field}": {value}}}'],
        ["update", "row", "1", "--set", f"{field}={value}"],
    ):
        assert run("table", "put", "row", '{"id": 1}').code == 0
        refused = run("table", *words, env={"PYTIKV_STRICT": "1"})
        assert (refused.code, "no member 'latitude'" in refused.err) == (2, True)
        assert "Rome" not in run("table", "get", "row", "1").out
        done = run("table", *words)
        assert (done.code, "no member 'latitude', so it is ignored" in done.err) == (0, True)
        assert run("table", "get", "row", "1", "--json").json()[field] == {"city": "Rome"}


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("version", ["0.2.0", "0.3.0"])
def test_plan_has_no_step_for_classes_that_a_release_has_applied(shapes, tmp_path, version):
    address, tables = f"embedded://{tmp_path}/store", [shapes.rows, shapes.documents]
    environment = environment_of(COMMITS[version], tmp_path)
    subprocess.run([sys.executable, "-c", APPLY, address], cwd=tmp_path, env=environment, check=True, timeout=100)
    with TransactionClient.connect(address) as db:
        assert plan(db, tables) == plan(db.with_options(strict=True), tables) == []
        changed = Table("row", pydantic.create_model("Row", __base__=shapes.Row, note=(str, "")), key="id")
        assert [step.action for step in plan(db, [changed])] == ["describe"]
        assert apply(db, tables) == plan(db, tables) == []
