"""Aggregates, groups and distinct rows of generated tables agree with SQLite, whichever indexes a table has."""

import contextlib
import dataclasses
import datetime
import enum
import random
import sqlite3

import pytest

from pytikv.model import Avg, Count, Desc, Index, Max, Min, Sum, Table, columns

PAST, FUTURE = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2001, 2201))


class Status(enum.StrEnum):
    PAID = "paid"
    OPEN = "open"
    LOST = "lost"


@dataclasses.dataclass
class Sale:
    id: int
    status: Status
    city: str | None
    price: int | None
    quantity: int
    weight: float | None
    until: datetime.datetime | None = None

    @property
    def is_bulk(self) -> bool:
        return self.quantity > 1


COLUMNS = ["id", "status", "city", "price", "quantity", "weight", "is_bulk"]
INDEXES = [
    "status",
    "price",
    "quantity",
    ("city", Desc("price")),
    ("status", "weight"),
    ("quantity", "city", "status"),
    Index("status", covering=["price", "quantity", "city"], name="report"),
    Index("city", covering=["price", "weight", "until"], name="by_city"),
    Index("price", where=columns(Sale).quantity > 1, name="partial"),
]


def skewed(rng, values):
    return rng.choices(values, [2**-at for at in range(len(values))])[0]


def drawn_sale(rng, id):
    return Sale(
        id,
        skewed(rng, list(Status)),
        skewed(rng, ["Oslo", None, "Bern", "", "Évora"]),
        skewed(rng, [rng.randrange(-20, 90), None, 10, 2**40]),
        skewed(rng, [1, 2, 0, 7]),
        # Quarters are added without rounding, in SQLite too.
        skewed(rng, [rng.randrange(-40, 40) / 4, None]),
        skewed(rng, [None, PAST, FUTURE]),
    )


def conditions_of(table):
    c = table.c
    return {
        "status = 'paid'": c.status == Status.PAID,
        "status IN ('open', 'lost')": c.status.in_(["open", "lost"]),
        "city = 'Oslo'": c.city == "Oslo",
        "city IS NULL": c.city.in_([None]),
        "city = 'nowhere'": c.city == "nowhere",
        "price >= 10": c.price >= 10,
        "price IS NULL": c.price.in_([None]),
        "quantity = 1": c.quantity == 1,
        "id < 25": c.id < 25,
        "(quantity = 2 OR weight > 0)": (c.quantity == 2) | (c.weight > 0),
        "price IN (SELECT DISTINCT id FROM sale)": c.price.in_(table.select().values("id").distinct()),
    }


def drawn_aggregates(rng, c):
    """Return aggregates by their SQL."""
    if rng.random() < 0.4:
        ends = [(rng.choice([Min, Max]), rng.choice(COLUMNS)) for _ in range(rng.choice([1, 2]))]
        return {f"{cls.__name__}({name})": cls(name) for cls, name in ends}
    operands = {name: c[name] for name in ("price", "quantity", "weight")}
    operands |= {"price * quantity": c.price * c.quantity, "1 - weight * 2": 1 - c.weight * 2}
    found = {"Count(*)": Count()}
    for _ in range(rng.randrange(3)):
        cls, sql = rng.choice([Count, Sum, Avg, Min, Max]), rng.choice(list(operands))
        found[f"{cls.__name__}({sql})"] = cls(operands[sql])
    return found


def drawn_order(rng, names):
    parts = [(name, rng.random() < 0.3) for name in names]
    sql = ", ".join(f"{name} DESC" if is_down else name for name, is_down in parts)
    return [Desc(name) if is_down else name for name, is_down in parts], sql


def compare(rng, txn, table, sqlite):
    def rows_of(sql):
        return [dict(row) for row in sqlite.execute(sql)]

    chosen = dict(rng.sample(list(conditions_of(table).items()), rng.choice([0, 1, 1, 2])))
    query = table.select(*chosen.values()).allow_scan()
    source = f"(SELECT * FROM sale WHERE {' AND '.join(chosen) or 'true'})"

    names = rng.sample(COLUMNS[1:6], rng.choice([1, 2]))
    order, order_sql = drawn_order(rng, names)
    listed, limit, offset = ", ".join(names), rng.choice([2, 100]), rng.choice([0, 1])
    distinct = query.only(*names).distinct().order_by(*order).limit(limit).offset(offset)
    sql = f"SELECT DISTINCT {listed} FROM {source} ORDER BY {order_sql} LIMIT {limit} OFFSET {offset}"
    assert distinct.all(txn) == rows_of(sql), sql

    if rng.random() < 0.2:
        query = query.order_by(Desc("price")).allow_sort().offset(2).limit(9)
        source = f"(SELECT * FROM {source} ORDER BY price DESC, id LIMIT 9 OFFSET 2)"
    aggregates = drawn_aggregates(rng, table.c)
    computed = ", ".join(f'{sql} AS "{sql}"' for sql in aggregates)
    sql = f"SELECT {computed} FROM {source}"
    assert [query.aggregate(txn, **aggregates)] == rows_of(sql), sql

    names = rng.sample(COLUMNS[1:], rng.choice([1, 1, 2]))
    (order, order_sql), listed = drawn_order(rng, names), ", ".join(names)
    sql = f"SELECT {listed}, {computed} FROM {source} GROUP BY {listed} ORDER BY {order_sql}"
    assert query.group_by(*order).aggregate(txn, **aggregates) == rows_of(sql), sql

    sql = f"SELECT {names[0]}, Count(*) FROM {source} GROUP BY 1"
    assert query.count_by(txn, names[0]) == dict(map(tuple, sqlite.execute(sql))), sql


@contextlib.contextmanager
def copy_in_sqlite(table, sales):
    with contextlib.closing(sqlite3.connect(":memory:")) as sqlite:
        sqlite.row_factory = sqlite3.Row
        sqlite.execute(f"CREATE TABLE sale ({', '.join(COLUMNS)})")
        live = [sale for sale in sales if not (table.schema.expires and sale.until == PAST)]
        rows = [[getattr(sale, name) for name in COLUMNS] for sale in live]
        sqlite.executemany("INSERT INTO sale VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
        yield sqlite


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("seed", range(8))
def test_totals_agree_with_sqlite(db, new_prefix, monkeypatch, seed):
    # With small pages, each group has rows in several.
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.MAX_FETCHED", 16)
    rng = random.Random(seed)
    options = {"shards": 3 if seed & 1 else 0, "expires": "until" if seed & 2 else None}
    table = Table("sale", Sale, key="id", index=rng.sample(INDEXES, 5), prefix=new_prefix(), **options)
    sales = {id: drawn_sale(rng, id) for id in range(50)}
    table.put_many(db, sales.values())
    with copy_in_sqlite(table, sales.values()) as sqlite:
        for _ in range(12):
            compare(rng, db, table, sqlite)

    with db.begin(pessimistic=bool(seed & 4)) as txn:
        written = {id: drawn_sale(rng, id) for id in range(40, 60)}
        table.put_many(txn, written.values())
        with copy_in_sqlite(table, (sales | written).values()) as sqlite:
            for _ in range(4):
                compare(rng, txn, table, sqlite)
