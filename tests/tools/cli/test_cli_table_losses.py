"""Commands drop no given value, reset no stored value and replace no loaded row, unless a flag allows it."""

import dataclasses

import pytest

from pytikv.model import Table
from tests.support.pydantic_shapes import shapes

__all__ = ["shapes"]


@dataclasses.dataclass
class Part:
    id: int
    code: str = ""
    limit: int = 0


parts = Table("loaded_part", Part, key="id")


@pytest.fixture
def load(run, tmp_path, monkeypatch):
    """A function that loads CSV into the table with some flags."""
    monkeypatch.setenv("PYTIKV_TABLES", __name__)

    def load(text, *flags):
        (path := tmp_path / "parts.csv").write_text(text)
        return run("table", "load", "loaded_part", str(path), *flags)

    return load


@pytest.mark.parametrize(
    ("text", "advice", "flags"),
    [
        ("id,code,limit,colour\n1,b,0,red\n", "add --drop-column for each of 'colour'", ["--drop-column", "colour"]),
        (
            "id,code,limit" + "".join(f",c{at}" for at in range(101)) + "\n1,b,0" + ",x" * 101,
            "add --drop-unknown-columns",
            ["--drop-unknown-columns"],
        ),
        ("id,code\n1,b\n", "add --reset-field for each of 'limit'", ["--reset-field", "limit"]),
        ("id,code\n1,b\n", "add --reset-field for each of 'limit'", ["--reset-missing-fields"]),
        ("id,code,limit\n1,c,0\n1,b,0\n", "add --keep-last", ["--keep-last"]),
    ],
    ids=["a column", "many columns", "a field", "all fields", "a repeated key"],
)
def test_each_loss_of_a_load_needs_its_flag(run, load, text, advice, flags):
    assert load("id,code,limit\n1,a,5\n").code == 0
    refused = load(text)
    assert refused.code
    assert advice in refused.err
    assert run("table", "query", "loaded_part", "id=1", "--json").json() == {"id": 1, "code": "a", "limit": 5}
    assert load(text, *flags).code == 0
    assert run("table", "query", "loaded_part", "id=1", "--json").json() == {"id": 1, "code": "b", "limit": 0}


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        (["--drop-column", "code"], "pass --defer-field"),
        (["--defer-field", "id"], "cannot defer 'id'"),
        (["--drop-column", "colour", "--drop-unknown-columns"], "cannot be combined"),
        (["--reset-field", "limit", "--reset-missing-fields"], "cannot be combined"),
    ],
)
def test_flags_that_do_not_fit_are_reported(load, flags, said):
    assert said in load("id,code\n1,a\n", *flags).err


@pytest.mark.parametrize("field", ["data", "union", "checked"])
def test_put_and_update_refuse_a_surplus_member(run, shapes, field):
    value = '{"city": "Rome", "latitude": 41.9}'
    for words in (
        ["put", "row", f'{{"id": 1, "{field}": {value}}}'],
        ["update", "row", "1", "--set", f"{field}={value}"],
    ):
        assert run("table", "put", "row", '{"id": 1}').code == 0
        refused = run("table", *words)
        assert (refused.code, "no member 'latitude'" in refused.err) == (2, True)
        assert "Rome" not in run("table", "get", "row", "1").out
