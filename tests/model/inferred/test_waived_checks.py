"""`strict=False` turns the refusal of a table into a warning. It admits nothing, and loses no stored value."""

from __future__ import annotations

import dataclasses

import pytest

from pytikv.errors import InvalidArgument
from pytikv.model import Migrations, RowError, SchemaError, Table, accept, apply, plan


@dataclasses.dataclass
class Old:
    id: int
    price: int
    note: str = ""


@dataclasses.dataclass
class Both:
    id: int
    price: int
    cents: int = 0
    note: str = ""


def to_cents(row):
    return row | {"cents": row["price"] * 100}


def old_table(db, **options):
    table = Table("item", Old, key="id", version=1, **options)
    table.put_many(db, [Old(at, at, f"note {at}") for at in range(3)])
    return table


def upgrading(cls=Both, **options):
    return Table("item", cls, key="id", version=2, upgrade={1: to_cents}, **options)


def with_status(default, *more):
    fields = [("id", int), ("status", str, default), *((name, int, 0) for name in more)]
    return Table("user", dataclasses.make_dataclass("User", fields), key="id")


def unreviewed(db):
    """Return a table whose default has changed, while a row lacks the field."""
    first = Table("user", dataclasses.make_dataclass("User", [("id", int)]), key="id")
    first.put(db, first.cls(1))
    apply(db, [with_status("new")])
    return with_status("active")


@pytest.mark.parametrize("options", [{}, {"codec": "msgpack"}, {"index": ["note"]}, {"groups": {"text": ["note"]}}])
def test_an_upgrade_is_finished_by_apply_and_then_removed(db, options):
    old_table(db, **options)
    with pytest.raises(SchemaError, match=r"declares upgrade=.*strict=False"):
        apply(db, [upgrading(**options)])
    with pytest.warns(UserWarning, match="declares upgrade="):
        steps = apply(db.with_options(strict=False), [upgrading(**options)])
    assert "migrate" in [step.action for step in steps]

    finished = Table("item", Both, key="id", version=2, **options)
    apply(db, [finished])
    assert finished.select().all(db) == [Both(at, at, at * 100, f"note {at}") for at in range(3)]
    assert finished.check(db).problems == []


def test_an_upgrade_may_replace_a_required_field(db):
    old_table(db)
    cents = dataclasses.make_dataclass("Old", [("id", int), ("cents", int)])
    with pytest.warns(UserWarning, match="declares upgrade=|can give wrong values"):
        apply(db.with_options(strict=False), [upgrading(cents)])
    finished = Table("item", cents, key="id", version=2)
    apply(db, [finished])
    finished.put(db, cents(3, 5))
    assert [row.cents for row in finished.select().all(db)] == [0, 100, 200, 5]


@pytest.mark.parametrize("strict", [True, False])
def test_plan_lists_an_upgrade_and_gives_no_warning(db, strict):
    old_table(db)
    steps = plan(db.with_options(strict=strict), [upgrading()])
    assert any(step.is_refused and step.action == "unsafe" and "declares upgrade=" in step.reason for step in steps)
    assert steps == plan(db, [upgrading()])


def test_a_waived_upgrade_warns_once_and_is_still_refused_without_the_option(db):
    old_table(db)
    table, lenient = upgrading(), db.with_options(strict=False)
    with pytest.warns(UserWarning, match="declares upgrade="):
        table.put(lenient, Both(5, 1))
    table.put(lenient, Both(6, 1))
    assert table.get(lenient, 2) == Both(2, 2, 200, "note 2")
    with pytest.raises(SchemaError, match="declares upgrade="):
        table.put(db, Both(7, 1))
    with pytest.raises(SchemaError, match="declares upgrade="):
        table.get(db, 2)


def test_a_waived_change_is_not_reviewed_for_this_class_or_a_later_one(db):
    table = unreviewed(db)
    with pytest.warns(UserWarning, match=r"user\.status.*accept"):
        table.put(db.with_options(strict=False), table.cls(2))
    for refused in (table, with_status("active", "visits")):
        with pytest.raises(SchemaError, match="can give wrong values"):
            refused.put(db, refused.cls(3))
    accept(db, [table], ["user.status"])
    table.put(db, table.cls(3))
    assert table.select().count(db) == 3


@pytest.mark.parametrize("groups", [{}, {"cost": ["price"]}])
@pytest.mark.parametrize("write", ["put", "migrate", "convert"])
@pytest.mark.filterwarnings("ignore:.*(declares upgrade=|convert can miss rows)")
def test_no_waived_write_erases_the_field_of_another_release(db, write, groups):
    old, lenient = old_table(db, groups=groups), db.with_options(strict=False)
    fewer = dataclasses.make_dataclass("Fewer", [("id", int), ("price", int)])
    upgrade = None if write == "convert" else {1: dict}
    table = Table("item", fewer, key="id", version=2, upgrade=upgrade, groups=groups)
    if write == "put":
        table.put(lenient, fewer(1, 7))
    elif write == "migrate":
        table.migrate(lenient)
    else:
        table.migrate(lenient, convert=lambda row: fewer(row.id, 7))
    assert old.get(db, 1) == Old(1, 1 if write == "migrate" else 7, "note 1")


def test_convert_needs_the_option_and_warns(db):
    old_table(db)
    table = Table("item", Old, key="id", version=2)

    def double(row):
        return dataclasses.replace(row, price=row.price * 2)

    with pytest.raises(InvalidArgument, match=r"backfill.*strict=False"):
        table.migrate(db, convert=double)
    with pytest.warns(UserWarning, match="convert can miss rows"):
        table.migrate(db.with_options(strict=False), convert=double)
    assert [row.price for row in table.select().all(db)] == [0, 2, 4]


@pytest.mark.filterwarnings("ignore:.*declares upgrade=")
def test_changed_code_beside_an_upgrade_is_compared_with_the_upgraded_rows_until_it_is_accepted(db):
    old, lenient = old_table(db), db.with_options(strict=False)
    old.put(db, Old(9, 9, "LOUD"))

    @dataclasses.dataclass
    class Quiet(Both):
        def __post_init__(self):
            self.note = self.note.lower()

    table = upgrading(Quiet)
    assert table.get(lenient, 1) == Quiet(1, 1, 100, "note 1")
    with pytest.raises(RowError, match="would come back changed"):
        table.get(lenient, 9)
    with pytest.raises(SchemaError, match="declares upgrade="):
        accept(db, [table], ["item"])
    accept(lenient, [table], ["item"])
    assert table.get(lenient, 9) == Quiet(9, 9, 900, "loud")


@pytest.mark.parametrize("is_managed", [False, True])
def test_an_ignored_rule_is_still_refused_after_a_view_has_waived_it(db, tmp_path, is_managed):
    sqlmodel = pytest.importorskip("sqlmodel")

    class Order(sqlmodel.SQLModel):
        id: int = sqlmodel.Field(primary_key=True)
        customer: int = sqlmodel.Field(default=0, foreign_key="elsewhere.id")

    if is_managed:
        plain = dataclasses.make_dataclass("Order", [("id", int), ("customer", int, 0)])
        migrations = Migrations(tmp_path)
        migrations.make([Table("order", plain, key="id")], "initial")
        migrations.apply(db)
    table, lenient = Table("order", Order, key="id"), db.with_options(strict=False)
    with pytest.warns(UserWarning, match="ignores rules of class Order"):
        table.put(lenient, Order(id=1))
    table.put(lenient, Order(id=2))
    for call in (lambda: table.put(db, Order(id=3)), lambda: table.get(db, 1)):
        with pytest.raises(SchemaError, match=r"(?s)would ignore rules.*strict=False"):
            call()
