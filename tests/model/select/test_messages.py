"""A query that cannot mean what it says is refused, with what to write instead."""

import functools
import operator
import pickle

import pytest

from pytikv import InvalidArgument, WrongType
from pytikv.model import CursorError, Desc, RowError, RowMissing, Table
from tests.model.select.conftest import items_table, six_items

pytestmark = pytest.mark.protobuf_release

OTHER = Table("other", type(six_items()[0]), key="id", prefix=b"messages/")


async def later(item):
    return {}


def same(item):
    return None


MISTAKES = [
    # Conditions
    (lambda t, db: t.select(id=(0, 2)), RowError, r"tests equality: write c.id.in_\(values\) .* c.id.between"),
    (lambda t, db: t.select(id=[0, 2]), RowError, r"c.id.in_\(values\)"),
    (lambda t, db: t.select(tags="new"), RowError, r"c.tags.contains\(value\)"),
    (lambda t, db: t.select(id=t.select().values("id")), RowError, r"write c.id.in_\(query\)"),
    (lambda t, db: t.select(id="1"), RowError, "contains int, so it cannot be '1'"),
    (lambda t, db: t.select(limit=1), RowError, "has no field 'limit'"),
    (lambda t, db: t.select(db), WrongType, r"to the method that runs the query, as in select\(...\).all\(db\)"),
    (lambda t, db: t.select(OTHER.c.id == 1), RowError, "condition on field 'id' of table 'other'"),
    (lambda t, db: t.c.id.in_(t.select()), WrongType, r'call values\("field"\)'),
    (lambda t, db: t.select(t.c.id.in_(t.select().values("note"))).all(db), RowError, "contains int"),
    (lambda t, db: list(t.select()), WrongType, "no rows until it runs"),
    (lambda t, db: bool(t.select()), WrongType, r"exists\(db\)"),
    (lambda t, db: t.c.stock < t.c.id + 1, RowError, r"select\(lambda row: ...\)"),
    (lambda t, db: t.select(order_by="id"), RowError, r"call order_by\(...\) on the query"),
    (lambda t, db: t.select(where=same), RowError, r"call where\(...\) on the query"),
    # Options
    (lambda t, db: t.c.id.desc(), RowError, r"order_by\(Desc\(c.id\)\)"),
    (lambda t, db: t.select().limit(-1), InvalidArgument, "limit"),
    (lambda t, db: t.select().offset(None), WrongType, "offset"),
    (lambda t, db: t.select().allow_sort(0), InvalidArgument, "max_rows"),
    (lambda t, db: t.select().order_by("id", Desc("id")), RowError, "in order_by twice"),
    (lambda t, db: t.select().order_by(["id"]), WrongType, r"must be a field, Desc\(field\)"),
    (lambda t, db: t.select().order_by("-id"), RowError, "has no field '-id'"),
    (lambda t, db: t.select().only(), InvalidArgument, "at least one field"),
    (lambda t, db: t.select().values("price"), RowError, "has no field 'price'"),
    (lambda t, db: t.select().using(1), WrongType, "name of an index"),
    (lambda t, db: t.select().using("age").all(db), RowError, "has no index 'age'; it has"),
    # Endings that read
    (lambda t, db: t.select(note="").all(db), RowError, r"add an index, or call allow_scan\(\)"),
    (lambda t, db: t.select(same).count(db), RowError, r"only filter .* allow_scan\(\)"),
    (lambda t, db: t.select(shelf=0).order_by("note").all(db), RowError, r"Index\('shelf', 'note'\).*allow_sort"),
    (lambda t, db: t.select(t.c.stock > 0).first(db), RowError, r"needs an order .* order_by\('stock'\)"),
    (lambda t, db: t.select().order_by("note").allow_sort(5).all(db), RowError, "more than 5 rows to sort"),
    (lambda t, db: t.select(id=9).one(db), RowMissing, r"no row for item.select\(c.id == 9\)"),
    (lambda t, db: t.select(shelf=0).one(db), RowError, "more than one row"),
    (lambda t, db: t.select().page(db), InvalidArgument, r"call limit\(rows\) first"),
    (lambda t, db: t.select(shelf=0).limit(1).page(db, t.select().limit(1).page(db).cursor), CursorError, "another"),
    (lambda t, db: t.select().count_by(db, "price"), RowError, "has no field 'price'"),
    (lambda t, db: t.select().all(None), WrongType, "must be a transaction or a snapshot"),
    # Endings that write
    (lambda t, db: t.select().update(db, stock=0), RowError, r"needs a condition for update.*allow_scan\(\)"),
    (lambda t, db: t.select().limit(1).delete(db), RowError, "needs a condition for delete"),
    (lambda t, db: t.select(~t.c.id.in_([])).delete(db), RowError, "needs a condition for delete"),
    (lambda t, db: t.select(t.c.note.startswith("")).delete(db), RowError, "needs a condition for delete"),
    (lambda t, db: t.select(t.c.note.startswith("")).update(db, stock=0), RowError, "needs a condition for update"),
    (lambda t, db: t.select(t.c.note.istartswith("") | (t.c.id == 1)).delete(db), RowError, "needs a condition"),
    (lambda t, db: t.select(t.c.note.endswith("") & t.c.note.contains("")).delete(db), RowError, "needs a condition"),
    (lambda t, db: t.select(t.c.note.icontains("")).delete_in_steps(db), RowError, "needs a condition"),
    (lambda t, db: t.select().using("shelf").delete_in_steps(db), RowError, "needs a condition for delete_in_steps"),
    (lambda t, db: t.select(id=1).update(db), RowError, "at least one change"),
    (lambda t, db: t.select(id=9).update(db, price=1), RowError, "has no field 'price'"),
    (lambda t, db: t.select(id=9).update(db, price=t.c.stock), RowError, "has no field 'price'"),
    (lambda t, db: t.select(id=1).delete(db.snapshot()), WrongType, "a snapshot is read-only"),
    (lambda t, db: Table.reflect(db, "item", prefix=t.schema.prefix).select(id=1).delete(db), WrongType, "read"),
    (lambda t, db: t.select().backfill(db, {"stock": 0}), WrongType, "takes a function"),
    (lambda t, db: t.select().backfill(db, lambda item: item), WrongType, "must return a dict of changes or None"),
    (lambda t, db: t.select().backfill(db, lambda item: setattr(item, "note", "x")), WrongType, "set 'note'"),
    (lambda t, db: t.select().backfill(db, later), WrongType, "cannot be async"),
    (lambda t, db: t.select().backfill(db, lambda _: {"price": 1}), RowError, "has no field 'price'"),
    (lambda t, db: t.select().limit(1).backfill(db, same), InvalidArgument, r"leave out limit\(\)"),
    (lambda t, db: t.select().only("id").backfill(db, same), InvalidArgument, r"leave out only\(\)"),
    (lambda t, db: t.select().backfill(db, same, jobs=0), InvalidArgument, "jobs"),
    (lambda t, db: t.select().backfill(db, same, on_progress=1), WrongType, "on_progress must be a function"),
    (lambda t, db: db.run(t.select().backfill, same), WrongType, "takes the client"),
    # Formulas
    (lambda t, db: t.select(t.c.stock + 1 > 2), WrongType, r"c.stock \+ 1 is a value for update"),
    (lambda t, db: t.select(t.c.stock % 2 == 0), WrongType, "give the class a property"),
    (lambda t, db: t.select(t.c.stock > t.c.id + 1), RowError, "must be compared with a value"),
    (lambda t, db: t.c.stock + (t.c.id > 1), WrongType, "not a condition"),
    (lambda t, db: functools.reduce(operator.add, range(201), t.c.id), InvalidArgument, "at most 200 deep"),
    (lambda t, db: t.update(db, 1, stock=OTHER.c.id + 1), RowError, "value from field 'id' of table 'other'"),
    (lambda t, db: t.update(db, 1, stock=t.c.stock / 2), RowError, "'stock'"),
    (lambda t, db: t.update(db, 0, stock=1 // t.c.id), RowError, r"cannot be 1 // c.id in a row with id=0: .*zero"),
    (lambda t, db: t.update(db, 1, note=t.c.note + 1), RowError, r"'note' .* cannot be c.note \+ 1"),
]


@pytest.fixture(scope="module")
def table(db, new_prefix):
    table = items_table(new_prefix())
    table.put_many(db, six_items())
    return table


@pytest.mark.parametrize(("call", "error", "text"), MISTAKES, ids=range(len(MISTAKES)))
def test_a_mistake_says_what_to_write_and_changes_nothing(db, table, call, error, text):
    with pytest.raises(error, match=text):
        call(table, db)
    assert table.select().all(db) == six_items()


def test_a_query_is_a_value_that_shows_itself(db, table):
    base = table.select(table.c.stock > 1, same, shelf=0)
    query = base.values("id").limit(2).allow_sort(9).order_by(Desc("note")).offset(1).allow_scan().using("shelf")
    assert repr(base) == "item.select(c.stock > 1, c.shelf == 0, same)"
    assert repr(query) == (
        f"{base!r}.using('shelf').order_by(Desc('note')).offset(1).limit(2).allow_scan().allow_sort(max_rows=9)"
        ".values('id')"
    )
    assert repr(pickle.loads(pickle.dumps(query))) == repr(query)
    assert repr(-(table.c.stock + 1) * table.c.id) == "(-1 * (c.stock + 1)) * c.id"


def test_with_text_keys_a_subquery_that_may_give_none_is_refused_whatever_the_data(db, new_prefix):
    items = Table("item", OTHER.cls, key="id", index=["stock"], keys="text", prefix=new_prefix())
    placed = items.select(items.c.stock.in_(items.select().values("place")))
    assert placed.explain().index_name == "stock"
    with pytest.raises(RowError, match="lack the rows with None"):
        items.select(~items.c.id.in_(placed.values("id"))).allow_scan().all(db)


def test_an_empty_prefix_may_stand_beside_a_condition_or_allow_scan(db, items):
    any_note = items.c.note.startswith("")
    assert items.select(any_note & (items.c.id == 1)).delete(db) == 1
    assert items.select(any_note, id=2).delete(db) == 1
    assert items.select(any_note).allow_scan().delete(db) == 4
