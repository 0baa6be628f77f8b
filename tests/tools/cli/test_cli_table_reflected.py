"""`table show`, `get`, `query`, `export` and `watch --table` without the table's module."""

import dataclasses
import enum
import json
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import pytest

import pytikv
from pytikv.client.handover import put_all
from pytikv.model import Table
from tests.model.binding.automatic import sample_0_6
from tests.support.earlier_catalogs import remove_schema


@dataclasses.dataclass
class Order:
    id: UUID
    total: Decimal
    until: datetime | None = None
    note: str = "none"


ONE, TWO, EXPIRED = (UUID(int=n) for n in (1, 2, 3))
FIRST = {"id": str(ONE), "total": "9.50", "until": None, "note": "none"}


def pairs_in(url):
    with pytikv.TransactionClient.connect(url) as db:
        return list(db.snapshot().scan())


@pytest.fixture
def write(url):
    """Write three orders to a table with some options. Return a timestamp from before."""

    def write(*, described=True, **options):
        orders = Table("order", Order, key="id", index=["total"], expires="until", **options)
        past = datetime(2000, 1, 1, tzinfo=UTC)
        with pytikv.TransactionClient.connect(url) as db:
            before = db.snapshot().ts
            orders.put_many(
                db, [Order(ONE, Decimal("9.50")), Order(TWO, Decimal(20)), Order(EXPIRED, Decimal(1), past)]
            )
            if not described:
                remove_schema(db, orders)
        return str(int(before))

    return write


@pytest.mark.parametrize("options", [{}, {"codec": "msgpack", "shards": 2, "groups": {"n": ["note"]}, "prefix": b"a/"}])
def test_every_reading_command_works_and_writes_nothing(run, write, url, options):
    before = write(**options)
    stored = pairs_in(url)
    shown = run("table", "show", "order", "--json").json()
    assert shown["fields"] == {"id": "UUID", "total": "Decimal", "until": "datetime | None", "note": "str"}
    assert shown["defaults"] == {"until": None, "note": "none"}
    assert [(one["name"], one["state"]) for one in shown["indexes"]] == [("total", "ready"), ("until", "ready")]
    done = run("table", "get", "order", ONE.hex, "--json")
    assert (done.json(), done.err) == (FIRST, "")
    assert run("table", "get", "order", str(EXPIRED)).code == 1
    assert run("table", "query", "order", "total<10", "--json").json() == FIRST
    assert len(run("table", "export", "order", "-").json_lines()) == 2
    changes = run("watch", "--table", "order", "--from", before, "--limit", "3", "--json").json_lines()
    assert FIRST in [change["record"] for change in changes]
    assert pairs_in(url) == stored


def test_a_table_without_a_description_shows_what_is_stored_and_says_so(run, write):
    before = write(described=False)
    for words in (
        ["table", "get", "order", str(ONE)],
        ["table", "query", "order", "total=9.5"],
        ["table", "export", "order", "-"],
        ["watch", "--table", "order", "--from", before, "--limit", "1"],
    ):
        done = run(*words)
        assert (done.code, "9.50" in done.out, "has no description" in done.err) == (0, True, True), words
    shown = run("table", "show", "order", "--json").json()
    assert "has no description" in shown["missing"]
    assert (shown["key"], shown["indexes"][0]["parts"]) == ("id", "total")


def test_a_row_that_waits_for_an_upgrade_has_its_version(run, url):
    stored = json.loads(Path(sample_0_6.__file__).with_suffix(".json").read_text())
    with pytikv.connect(url) as db, db.begin() as txn:
        put_all(txn, {bytes.fromhex(key): bytes.fromhex(value) for key, value in stored.items()})

    # An interrupted conversion has reached only the first rows.
    rows = run("table", "query", "upgraded", "--field", "id", "--json").json_lines()
    assert (rows[0].get("@version"), rows[-1].get("@version")) == (None, 0)


def test_tables_of_one_name_need_a_prefix(run, write):
    write(prefix=b"a/")
    before = write(prefix=b"b/")
    done = run("table", "show", "order")
    assert (done.code, "prefixes a/, b/" in done.err) == (2, True)
    assert "prefix\tb/\n" in run("table", "show", "order", "--prefix", "b/").out
    change = run("watch", "b/", "--table", "order", "--from", before, "--limit", "1", "--json")
    assert json.loads(change.out)["record"] == FIRST
    assert "pytikv table ls" in run("table", "get", "other", "1").err
    assert "has no field 'nope'" in run("table", "query", "order", "--prefix", "a/", "--field", "nope").err


def test_show_and_csv_follow_the_first_rows_of_a_table_without_a_description(run, url):
    fields = [("id", int), ("name", str | None), ("size", int | str), ("tags", list[str])]
    cls = dataclasses.make_dataclass("Item", fields)
    with pytikv.TransactionClient.connect(url) as db:
        items = Table("item", cls, key="id", groups={"cold": ["tags"]})
        items.put_many(db, [cls(1, "Ada", 5, ["a"]), cls(2, None, "5", [])])
        remove_schema(db, items)
    shown = run("table", "show", "item", "--json").json()
    assert shown["groups"] == {"cold": ["tags"]}
    assert shown["fields"] == {
        "id": "int",
        "name": "stored as str | None",
        "size": "stored as int | str",
        "tags": "stored as list",
    }
    assert run("table", "export", "item", "-", "--format", "csv").out.splitlines() == [
        "id,name,size:json,tags,model_extra:json",
        '1,Ada,5,"[""a""]",{}',
        '2,,"""5""",[],{}',
    ]


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"
    GONE = "cancelled"


@pytest.mark.parametrize(
    ("condition", "count"),
    [
        *[(condition, "1\n") for condition in ("status=PAID", "status>=PAID", "status~=ai", "past~=open")],
        *[(condition, "0\n") for condition in ("status!=PAID", "status=cancelled", "past~=paid")],
        *[(condition, "") for condition in ("status=GONE", "status!=GONE", "past~=GONE")],
    ],
)
def test_a_condition_on_an_enum_names_one_of_its_values_or_is_refused(run, url, condition, count):
    cls = dataclasses.make_dataclass("Sale", [("id", int), ("status", Status), ("past", list[Status])])
    with pytikv.TransactionClient.connect(url) as db:
        Table("sale", cls, key="id").put(db, cls(1, Status.PAID, [Status.OPEN]))
    done = run("table", "query", "sale", condition, "--count", "--scan")
    assert (done.out, done.code) == (count, 0 if count else 2)
