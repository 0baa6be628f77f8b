"""A query is planned once for its shape, and its answer never depends on the queries before it."""

import dataclasses
import random
import typing

import pytest

import pytikv
from pytikv.client.txn.for_tables.access import ParallelReads
from pytikv.model import Desc, Index, RowError, Table, columns
from pytikv.model.queries.planning import planner
from pytikv.model.queries.running import executor, plan_race
from tests.support.rivals import as_rival
from tests.support.table_parts import layout_of


@dataclasses.dataclass
class Ticket:
    id: int
    owner: int | None
    state: str = "open"
    score: int | float = 0
    day: int = 0


c = columns(Ticket)


def tickets_at(prefix, cls=Ticket, index=("owner", "state")):
    return Table("ticket", cls, key="id", index=list(index), prefix=prefix)


@pytest.fixture
def prefix(new_prefix):
    return new_prefix()


@pytest.fixture
def tickets(db, prefix):
    """Owners 0 to 19 have three tickets each, and owner 20 has 140. Only tickets 7 and 99 are closed."""
    table = tickets_at(prefix)
    table.put_many(db, [Ticket(id, min(id // 3, 20), "closed" if id in (7, 99) else "open") for id in range(200)])
    return table


def counted(monkeypatch, module, name):
    calls, real = [], getattr(module, name)
    monkeypatch.setattr(module, name, lambda *arguments: calls.append(name) or real(*arguments))
    return calls


def ids(query, txn):
    return sorted(row.id for row in query.all(txn))


@pytest.mark.usefixtures("lasting_leases")
def test_a_shape_is_planned_once_and_tried_only_now_and_then(db, tickets, monkeypatch):
    monkeypatch.setattr(plan_race, "TUNING", plan_race.RaceTuning(full_race_every=10))
    choices, races = counted(monkeypatch, planner, "PathChoice"), counted(monkeypatch, executor, "PlanRace")
    for owner in range(3, 18):
        assert ids(tickets.select(owner=owner, state="open"), db) == [3 * owner, 3 * owner + 1, 3 * owner + 2]
    assert (len(choices), len(races)) == (1, 2)


@pytest.mark.usefixtures("lasting_leases")
def test_a_winner_that_overflows_gives_way_and_leaves_no_page_behind(db, tickets, monkeypatch):
    snapshot, races = db.snapshot(), counted(monkeypatch, executor, "PlanRace")
    assert ids(tickets.select(owner=1, state="open"), snapshot) == [3, 4, 5]
    assert ids(tickets.select(owner=20, state="closed"), snapshot) == [99]
    assert ids(tickets.select(owner=2, state="closed"), snapshot) == [7]
    assert len(races) == 2
    assert len(ids(tickets.select(owner=20, state="open"), snapshot)) == 139
    assert not snapshot._core._reader.scans_ahead


@pytest.mark.usefixtures("lasting_leases")
def test_one_large_owner_does_not_make_the_others_read_the_shared_index(db, tickets, monkeypatch):
    for owner in range(6):
        tickets.select(owner=owner, state="closed").all(db)
    assert ids(tickets.select(owner=20, state="closed"), db) == [99]
    tickets.select(owner=6, state="closed").all(db)
    scans, scan = [], ParallelReads.scan
    monkeypatch.setattr(ParallelReads, "scan", lambda reads, spec: scans.append(spec.start) or scan(reads, spec))
    for owner in range(7, 12):
        assert ids(tickets.select(owner=owner, state="closed"), db) == []
    assert [b"closed" in start for start in scans] == [False] * 5


@pytest.mark.parametrize("options", [{}, {"pessimistic": True}, {"isolation": "serializable"}, {"isolation": "RC"}])
def test_the_last_winner_sees_the_writes_of_its_transaction(db, tickets, options):
    for owner in range(3):
        tickets.select(owner=owner, state="open").all(db)
    with db.begin(**options) as txn:
        tickets.update(txn, 12, owner=5)
        tickets.delete(txn, 15)
        assert ids(tickets.select(owner=5, state="open"), txn) == [12, 16, 17]
        assert ids(tickets.select(owner=4, state="open"), txn) == [13, 14]


def test_a_serializable_transaction_depends_on_the_rows_of_the_last_winner(db, tickets):
    for owner in range(3):
        tickets.select(owner=owner, state="open").all(db)
    txn = db.begin(isolation="serializable")
    assert ids(tickets.select(owner=4, state="open"), txn) == [12, 13, 14]
    txn.put(b"elsewhere", b"1")
    tickets.put(db, Ticket(500, 4))
    with pytest.raises(pytikv.WriteConflict):
        txn.commit()


def test_a_serializable_transaction_prefers_the_selective_index_to_the_last_winner(db, tickets):
    for owner in range(6):
        tickets.select(owner=owner, state="open").all(db)
    assert ids(tickets.select(owner=20, state="closed"), db) == [99]
    with db.begin(isolation="serializable") as txn:
        assert ids(tickets.select(owner=2, state="closed"), txn) == [7]
        txn.put(b"elsewhere", b"1")
        with as_rival():
            tickets.put(db, Ticket(500, 11, "closed"))


def test_another_path_takes_over_if_the_last_winner_meets_a_row_that_its_class_refuses(db, tickets, prefix):
    @dataclasses.dataclass
    class Checked(Ticket):
        def __post_init__(self):
            if self.id == 6:
                raise LookupError("ticket 6")

    checked = tickets_at(prefix, Checked)
    for owner in 0, 1:
        checked.select(owner=owner, state="open").all(db)
    assert ids(checked.select(owner=2, state="closed"), db) == [7]
    with pytest.raises(LookupError, match="ticket 6"):
        checked.select(owner=2, state="open").all(db)


def outcome_of(table, draw, db):
    try:
        return draw(table, db)
    except RowError as error:
        return str(error)


def drawn_call(rng):
    owner = rng.choice([c.owner == rng.choice([None, 0, 1, 2, 20]), c.owner.in_(range(rng.choice([0, 1, 2, 150])))])
    others = [
        c.state == rng.choice(["open", "closed"]),
        c.score == rng.choice([1, 1.0, 1.5]),
        c.day >= rng.randrange(3),
    ]
    conditions, order = [owner, *rng.sample(others, rng.randint(0, 2))], rng.choice(["id", "day", Desc("day")])

    def pages(table, db):
        query = table.select(*conditions).order_by(order).limit(2)
        first = query.page(db)
        return first, query.page(db, first.cursor)

    return rng.choice(
        [
            pages,
            lambda table, db: ids(table.select(*conditions), db),
            lambda table, db: table.select(*conditions).count(db),
        ]
    )


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_a_table_with_a_history_answers_like_a_new_one(db, prefix, seed):
    rng = random.Random(seed)
    index = [("owner", "day"), "owner", "score", Index("day", where=c.state == "open"), ("state", "day")]
    used = tickets_at(prefix, index=index)
    values = [[None, 0, 1, 2, *[20] * 20], ["open", "open", "closed"], [1, 1.0, 1.5, 2], [0, 1, 2]]
    used.put_many(db, [Ticket(id, *map(rng.choice, values)) for id in range(150)])
    for _ in range(60):
        call = drawn_call(rng)
        assert outcome_of(used, call, db) == outcome_of(tickets_at(prefix, index=index), call, db)


def test_the_last_winner_is_not_read_after_its_index_was_dropped(db, tickets, prefix):
    for owner in range(3):
        tickets.select(state="open", owner=owner).all(db)
    without = tickets_at(prefix, index=["state"])
    without.drop_index(db, "owner")
    without.put(db, Ticket(500, 4))
    assert ids(tickets.select(state="open", owner=4), db) == [12, 13, 14, 500]


def test_an_accepted_keyword_does_not_let_later_values_skip_their_checks():
    @dataclasses.dataclass
    class Order:
        id: int
        state: typing.Literal["open", "paid"]
        price: float

    orders = Table("order", Order, key="id")
    for _ in range(2):
        assert repr(orders.select(id=1, state="open", price=2)).endswith("1, c.state == 'open', c.price == 2.0)")
        for wrong in ({"id": "1"}, {"state": "lost"}, {"price": "2"}):
            with pytest.raises(RowError):
                orders.select(**wrong)


@pytest.mark.parametrize("options", [{}, {"shards": 3}, {"keys": "text"}])
def test_a_prepared_plan_equals_a_new_plan(options):
    @dataclasses.dataclass
    class Part:
        id: int
        code: str
        bin: int | None
        kind: str

    def parts():
        index = ["bin", ("kind", "bin"), Index("id", name="spare", where=columns(Part).kind == "spare")]
        return Table("part", Part, key="id", unique=["code"], index=index, **options)

    def plan_of(table, fields, order, limit):
        query = table.select(**fields).order_by(*order).limit(limit).allow_scan().allow_sort()
        plan = table.queries.plan(query._query)
        searches = {field: search[:2] for field, search in plan.searches.items()}
        return plan.identity(), plan.spans, plan.points, repr(plan.filters), searches, plan.has_choices, plan.shape

    rng, used = random.Random(0), parts()
    values = {"id": [1, 2, 300], "code": ["a", "b", "\ud800"], "bin": [None, 1, 2], "kind": ["spare", "new", "old"]}
    for _ in range(150):
        fields = {name: rng.choice(values[name]) for name in rng.sample(list(values), rng.randint(1, 2))}
        shape = rng.choice([((), None), (("bin",), 2)])
        used_outcome, new_outcome = (
            outcome_of(table, lambda one, given: plan_of(one, *given), (fields, *shape)) for table in (used, parts())
        )
        assert used_outcome == new_outcome


def test_later_values_of_an_equality_query_are_bound_without_planning(db, tickets, monkeypatch):
    plans = counted(monkeypatch, planner.Planner, "without_fallback")
    assert [ids(tickets.select(owner=owner), db) for owner in range(3)] == [[0, 1, 2], [3, 4, 5], [6, 7, 8]]
    assert len(plans) == 1


def test_an_update_of_unindexed_fields_encodes_no_entries(db, tickets, monkeypatch):
    tickets.update(db, 3, day=1)
    encoded = counted(monkeypatch, type(layout_of(tickets)), "entries")
    assert tickets.update(db, 3, day=c.day + 1).day == 2
    assert not encoded
    tickets.update(db, 3, owner=c.owner + 1)
    assert [ids(tickets.select(owner=owner), db) for owner in (1, 2)] == [[4, 5], [3, 6, 7, 8]]
