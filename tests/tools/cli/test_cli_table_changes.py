"""`table update`, `truncate`, `drop` and `ls --sizes`, and how rows fit a terminal."""

import dataclasses
import json
import sys
import uuid

import pytest

import pytikv
from pytikv.client.handover import put_all
from pytikv.client.txn.for_tables.access import core_of
from pytikv.model import SchemaError, Table
from pytikv.model.schema.catalog import leases
from pytikv.model.upkeep import sizes
from pytikv.tools.cli import output
from tests.support.dropped_tables import drop_stored_table
from tests.tools.cli.shop import MODULE, shop

__all__ = ["shop"]


@dataclasses.dataclass
class Person:
    id: int
    email: str


def stored(url):
    with pytikv.TransactionClient.connect(url) as db:
        return dict(db.snapshot().scan())


@pytest.mark.long
def test_update_converts_values_and_keeps_the_indexes(shop):
    done = shop("table", "update", "user", "1", "--set", "age=41", "--set", 'tags=["a=b"]', "--set", "bio=", "--json")
    assert done.json() == {"id": 1, "email": "1@x", "age": 41, "bio": "", "tags": ["a=b"]}
    assert shop("table", "query", "user", "age=41", "--field", "id").out == "1\n"
    assert "age\t\n" in shop("table", "update", "user", "1", "--set", "age=").out
    assert shop("table", "check", "user").code == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["9", "--set", "age=1"], "has no row 9"),
        (["1", "--set", "age"], "a field and a value"),
        (["1", "--set", "age=1", "--set", "age=2"], "twice"),
        (["1", "--set", "aeg=1"], "has no field 'aeg'"),
        (["1", "--set", "age=old"], "'old'"),
        (["1", "--set", "id=7"], "key"),
        (["1", "--set", "email=2@x"], "2@x"),
    ],
)
def test_a_refused_update_changes_nothing(shop, url, words, says):
    before = stored(url)
    done = shop("table", "update", "user", *words)
    assert done.code in (1, 2)
    assert says in done.err
    assert stored(url) == before


@pytest.mark.parametrize("command", ["truncate", "drop"])
def test_deleting_everything_needs_a_confirmation(shop, url, command):
    before = stored(url)
    assert "add --yes" in shop("table", command, "user").err
    needed = "--tables" if command == "truncate" else "add --yes"
    assert needed in shop("table", command, "user", env={"PYTIKV_TABLES": ""}).err
    assert stored(url) == before


@pytest.mark.long
def test_truncate_leaves_a_usable_table(shop):
    assert shop("table", "truncate", "user", "--yes", "--json").json() == {"table": "user", "deleted": 5}
    assert shop("table", "query", "user", "age=30", "--count").out == "0\n"
    assert shop("table", "query", "user2", "--count").out == "5\n"


@pytest.mark.long
@pytest.mark.parametrize(("name", "head"), [("user", b"\x02user\0"), ("text", b"app/")])
def test_drop_deletes_every_key_of_the_table_and_no_other(shop, url, name, head):
    others = {key: value for key, value in stored(url).items() if not key.startswith(head)}
    assert shop("table", "drop", name, "--yes").out == f"table {name} dropped, 5 rows deleted\n"
    again = shop("table", "drop", name, "--yes")
    assert (again.code, stored(url)) == (1, others)
    assert "has no table" in again.err


@pytest.mark.long
def test_drop_frees_the_name_for_a_declaration_that_does_not_fit_the_rows(shop, tmp_path):
    later = tmp_path / "changed_tables.py"
    later.write_text(MODULE.replace('Table("user", User, key="id"', 'Table("user", User, key=("email", "id")'))
    row = '{"id": 1, "email": "a"}'
    assert "Declare the table as it is stored" in shop("table", "put", "user", row).err
    assert shop("table", "drop", "user", "--yes", "--json").json() == {"table": "user", "deleted": 5}
    assert shop("table", "put", "user", row).code == 0
    assert shop("table", "query", "user", "email=a", "--count").out == "1\n"


@pytest.mark.long
def test_a_table_whose_class_is_gone_can_be_dropped(shop):
    without = {"env": {"PYTIKV_TABLES": ""}}
    assert shop("table", "drop", "user", "--yes", "--json", **without).json() == {"table": "user", "deleted": 5}
    # A namesake under a prefix is not searched for.
    assert shop("table", "drop", "text", "--yes", **without).code == 1
    assert shop("table", "drop", "text", "--yes", "--prefix", "app/", **without).code == 0
    assert [line.split()[0] for line in shop("table", "ls", **without).out.splitlines()] == ["user2"]
    assert "the database has no table 'user'" in shop("table", "drop", "user", "--yes", **without).err


def test_a_watch_sees_each_row_of_a_dropped_table_deleted(db):
    people = Table("person", Person, key="id", groups={"mail": ["email"]})
    people.put_many(db, [Person(1, "a"), Person(2, "b")])
    with people.watch(db) as changes:
        assert drop_stored_table(db, people) == 2
        people.put(db, Person(3, "c"))
        seen = [changes.poll(10) for _ in range(3)]
    pairs = [(change.old_record, change.record) for change in seen]
    assert pairs == [(Person(1, "a"), None), (Person(2, "b"), None), (None, Person(3, "c"))]
    # The write after the drop has created the table again.
    assert Table.reflect(db, "person").description.fields == people.description.fields


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("wait", [1, 2], ids=["before the rows", "after the catalog"])
def test_a_program_that_writes_during_a_drop_never_gets_a_wrong_index(new_place, monkeypatch, wait):
    monkeypatch.setattr(leases, "LEASE_S", 0.2)
    # A unique index that is out of use would refuse the write.
    people, place = Table("person", Person, key="id", index=["email"]), new_place("served v2")
    wait_for_expiry, waits = leases.Leases.wait_for_expiry, []

    async def write_meanwhile(self, backend, step=None):
        waits.append(step)
        if len(waits) == wait:
            await people.put(core_of(db), Person(2, "b"))
        await wait_for_expiry(self, backend, step)

    with pytikv.TransactionClient.connect(place.url, **place.options) as db:
        people.put(db, Person(1, "a"))
        monkeypatch.setattr(leases.Leases, "wait_for_expiry", write_meanwhile)
        if wait == 1:
            assert drop_stored_table(db, people) == 2
            assert list(db.snapshot().scan()) == []
        else:
            with pytest.raises(SchemaError, match="a process used it meanwhile"):
                drop_stored_table(db, people)
            people.build_index(db, "email")
            assert people.select(email="b").all(db) == [Person(2, "b")]
            assert people.check(db).is_sound


def test_an_interrupted_drop_leaves_no_index_in_use_and_can_be_repeated(db):
    people = Table("person", Person, key="id", unique=["email"])
    people.put_many(db, [Person(n, str(n)) for n in range(300)])

    def interrupt(_):
        raise InterruptedError

    with pytest.raises(InterruptedError):
        drop_stored_table(db, people, interrupt)
    with pytest.raises(SchemaError, match="build"):
        people.select(email="299").first(db)
    assert 0 < drop_stored_table(db, people) < 300
    assert list(db.snapshot().scan()) == []


def test_drop_refuses_text_entries_that_another_table_shares(db):
    people = Table("person", Person, key="id", unique=["email"], keys="text")
    people.put(db, Person(1, "a"))
    with db.begin() as txn:
        put_all(txn, {b"catalog_shop": b'{"indexes": {"email_city": "ready"}}'})
    with pytest.raises(SchemaError, match=r"was not dropped.*'shop'"):
        drop_stored_table(db, people)
    assert people.select(email="a").first(db) == Person(1, "a")


@pytest.mark.long
@pytest.mark.parametrize("env", [{}, {"PYTIKV_TABLES": ""}], ids=["declared", "stored"])
def test_sizes_are_those_of_the_stored_pairs(shop, url, monkeypatch, env):
    monkeypatch.setattr(sizes, "_PAIRS_IN_SNAPSHOT", 2)
    pairs = stored(url)

    def size(*heads):
        return sum(len(key) + len(value) for key, value in pairs.items() if key.startswith(heads))

    found = {one["table"]: one for one in shop("table", "ls", "--sizes", "--json", env=env).json_lines()}
    assert (found["user"]["rows"], found["user"]["bytes"]) == (5, size(b"\x02user\0\x14", b"\x02user\0\x15\x01"))
    assert found["user"]["index_sizes"]["age"] == {"entries": 5, "bytes": size(b"\x02user\0\x02age\0")}
    lines = shop("table", "ls", "--sizes", env=env).out.splitlines()
    assert f"text\tapp/\t\t5\t{size(b'app/text_')}" in lines
    assert f"text\tapp/\temail\t5\t{size(b'app/idx_email_')}" in lines


@pytest.mark.parametrize("words", [[], ["user"]])
def test_scan_points_to_the_tables(shop, words):
    assert "`pytikv table ls`" in shop("scan", *words).err


@pytest.mark.parametrize("width", range(45, 130, 7))
def test_a_uuid_stays_on_one_line_of_any_terminal(capsys, monkeypatch, width):
    monkeypatch.setenv("COLUMNS", str(width))
    ids = [str(uuid.UUID(int=n)) for n in (1, 2)]
    output.table(["id", "note", "owner"], [[ids[0], "some words " * 3, ids[1]]], always=True, records=True)
    text = capsys.readouterr().out
    assert all(one in text for one in ids)
    assert text.count("words") == 3
    assert max(map(len, text.splitlines())) <= width


@pytest.mark.parametrize(("row", "needed"), [('{"id": 9}', "the field 'email'"), ("{}", "fields")])
def test_put_names_a_missing_field_without_advice_for_files(shop, row, needed):
    done = shop("table", "put", "user", row)
    advice = "give the whole row, or change some fields with `pytikv table update`"
    assert (done.code, done.err) == (2, f"error: a row of table 'user' needs {needed}; {advice}\n")


@pytest.mark.parametrize("name", ["no member that is a field", "needs the column 'id', but"])
def test_put_takes_no_value_for_one_of_its_own_messages(shop, name):
    done = shop("table", "put", "user", json.dumps({"id": 9, "email": "e", name: 1}))
    assert (done.code, done.err) == (2, f"error: {name!r} is not a field of table 'user'; nothing was written\n")
    done = shop("table", "put", "user", json.dumps({"id": name, "email": "e"}))
    assert done.code != 0
    assert "give the whole row" not in done.err


NESTED = """
import dataclasses, typing
import msgspec, pydantic
from pytikv.model import Table

Plain = dataclasses.make_dataclass("Plain", [("city", str, ""), ("more", dict[str, typing.Any] | None, None)])
Tagged = msgspec.defstruct("Tagged", [("zip_code", str, "")], tag=True, rename="camel")
Model = pydantic.create_model("Model", zip_code=(str, pydantic.Field("", alias="zipCode")))
Open = pydantic.create_model("Open", city=(str, ""), __config__={"extra": "allow"})
FIELDS = {"one": Plain, "many": dict[str, list[Plain]], "tagged": Tagged}
Row = dataclasses.make_dataclass("Row", [("id", int), *((name, hint | None, None) for name, hint in FIELDS.items())])
Outer = pydantic.create_model("Outer", id=int, model=(Model | None, None), open=(Open | None, None))
rows, models = Table("row", Row, key="id"), Table("model", Outer, key="id")
"""


@pytest.mark.parametrize(
    ("table", "field", "value", "unknown"),
    [
        ("row", "one", '{"city": "Oslo", "more": {"any": {"thing": 1}}}', ""),
        ("row", "one", '{"ctiy": "Oslo"}', "ctiy"),
        ("row", "many", '{"a": [{"city": "Oslo"}, {"ctiy": "Rome"}]}', "ctiy"),
        ("row", "tagged", '{"type": "Tagged", "zipCode": "1"}', ""),
        ("row", "tagged", '{"zip_code": "1"}', "zip_code"),
        ("model", "model", '{"zipCode": "1"}', ""),
        ("model", "model", '{"zip_code": "1"}', ""),
        ("model", "model", '{"zip": "1"}', "zip"),
        ("model", "open", '{"zip": "1"}', ""),
    ],
)
def test_no_member_of_a_given_value_is_dropped(run, tmp_path, monkeypatch, table, field, value, unknown):
    (tmp_path / "nested_tables.py").write_text(NESTED)
    monkeypatch.setenv("PYTIKV_TABLES", str(tmp_path / "nested_tables.py"))
    monkeypatch.syspath_prepend(tmp_path)
    assert run("table", "put", table, '{"id": 1}').code == 0
    updated = run("table", "update", table, "1", "--set", f"{field}={value}")
    put = run("table", "put", table, f'{{"id": 1, "{field}": {value}}}')
    del sys.modules["nested_tables"]
    for done in (updated, put):
        assert (done.code, f"no member {unknown!r}" in done.err) == ((2, True) if unknown else (0, False))
