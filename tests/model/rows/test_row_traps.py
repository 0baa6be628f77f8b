# ruff: noqa: PT012 (a failure may come from any step of a transaction)
"""Mistakes with records and queries. A client gives the right result or a clear error, but see `TestListed`.

`test_sql_rules` has the mistakes with SQLModel.
"""

import dataclasses
import datetime as dt
from dataclasses import dataclass, field
from zoneinfo import ZoneInfo

import pydantic
import pytest

from pytikv import IncompleteWrite, InvalidArgument, Outcome, ReadConflict, WriteConflict
from pytikv.model import Index, RowError, SchemaError, Sequence, Table, UniqueViolation
from pytikv.model.bulk import load


@dataclass
class Card:
    id: int
    owner: str = "ann"
    limit: int = 0
    tags: list[str] = field(default_factory=list)
    code: str | None = None


cards = Table("trap_card", Card, key="id", index=["owner"], unique=["code"])


@pytest.fixture
def db(new_place):
    with new_place().connect() as client:
        yield client


@pytest.fixture
def filled(db):
    cards.put_many(db, [Card(0, "cy", 5), Card(1, "bo", 1, ["a"]), Card(2, "ann", 1)])
    return db


def ids(rows):
    return sorted(row.id for row in rows)


def all_ids(db):
    return ids(cards.select().all(db))


def test_a_pair_of_numbers_deletes_no_range(filled):
    with pytest.raises(InvalidArgument):
        cards.select(id=(0, 2)).delete(filled)
    assert all_ids(filled) == [0, 1, 2]
    assert cards.select(cards.c.id >= 2).delete_in_steps(filled).changed == 1


def test_a_pair_of_texts_is_no_range(filled):
    with pytest.raises(InvalidArgument):
        cards.select(owner=("ann", "cy")).all(filled)
    assert all_ids(filled) == [0, 1, 2]


def test_a_field_with_the_name_of_an_option_is_a_field(filled):
    assert ids(cards.select(limit=1).allow_scan().all(filled)) == [1, 2]


def test_an_empty_list_finds_the_rows_without_elements(filled):
    assert ids(cards.select(tags=[]).allow_scan().all(filled)) == [0, 2]


def test_the_first_row_does_not_depend_on_the_indexes(filled):
    by_limit = Table("trap_card_2", Card, key="id", index=[("owner", "limit")])
    plain = Table("trap_card_3", Card, key="id", index=["owner"])
    for table in (by_limit, plain):
        table.put_many(filled, [Card(1, limit=9), Card(2, limit=1)])
        assert table.select(owner="ann").allow_sort().first(filled).id == 1
    assert plain.select(owner="ann").first(filled).id == 1
    with pytest.raises(RowError, match="needs an order"):
        by_limit.select(owner="ann").first(filled)


def test_a_put_after_a_get_in_a_pessimistic_transaction_undoes_no_write(filled):
    txn = filled.begin(pessimistic=True)
    card = cards.get(txn, 0)
    cards.update(filled, 0, limit=6)
    with pytest.raises(WriteConflict), txn:
        cards.put(txn, dataclasses.replace(card, owner="di"))
    assert cards.get(filled, 0) == Card(0, "cy", 6)


def test_a_batch_that_drops_a_row_raises(db):
    with pytest.raises(IncompleteWrite, match="written: 1, failed: 1") as caught, db.batch() as writer:
        writer.put(cards, Card(1, code="x"))
        writer.put(cards, Card(2, code="x"))
    assert caught.value.outcome is Outcome.UNDETERMINED
    assert isinstance(caught.value.__cause__, UniqueViolation)
    assert list(caught.value.result.errors) == [("trap_card", 2)]


def test_a_load_that_stops_at_a_bad_row_raises(db):
    rows = [{"id": 1}, {"id": "two"}, {"id": 3}]
    with pytest.raises(IncompleteWrite, match=r"rows written: 1.*line 2.*max_errors.*written rows stay") as caught:
        load(db, cards, rows)
    assert (caught.value.outcome, caught.value.result.rows) == (Outcome.UNDETERMINED, 1)
    assert load(db, cards, rows, max_errors=1).is_complete


def test_a_load_resets_no_field_and_keeps_no_last_row_unasked(filled):
    with pytest.raises(IncompleteWrite, match="lacks 'limit', so the stored row 0"):
        load(filled, cards, [{"id": 0, "owner": "di"}])
    with pytest.raises(IncompleteWrite, match="keep_last=True"):
        load(filled, cards, [Card(0, "di"), Card(0, "ed")])
    assert cards.get(filled, 0) == Card(0, "cy", 5)


def test_a_count_after_a_lock_that_is_out_of_date_does_not_commit(filled):
    txn = filled.begin(pessimistic=True)
    cards.put(filled, Card(3, "ann"))
    with pytest.raises(ReadConflict), txn:
        cards.get_for_update(txn, 2)
        cards.update(txn, 2, limit=cards.select(owner="ann").count(txn) + 10)
    assert cards.get(filled, 2).limit == 1


def test_of_two_transactions_that_check_and_insert_only_one_commits(db):
    first, second = db.begin(), db.begin()
    for number, txn in enumerate((first, second)):
        if not cards.select(owner="di").exists(txn):
            cards.insert(txn, Card(number, "di"))
    first.commit()
    with pytest.raises(ReadConflict):
        second.commit()
    assert all_ids(db) == [0]


def test_a_write_with_the_client_inside_a_transaction_is_refused(db):
    with pytest.raises(InvalidArgument, match="a rollback would not undo it"), db.begin():
        cards.put(db, Card(1))
    with pytest.raises(InvalidArgument, match="pass the transaction"):
        db.run(lambda txn: cards.select(id=1).delete(db))
    assert all_ids(db) == []


def test_an_update_of_a_computed_field_is_refused(db):
    @dataclass
    class Line:
        id: int
        price: int
        total: int = 0

        def __post_init__(self):
            self.total = 2 * self.price

    lines = Table("trap_line", Line, key="id")
    lines.put(db, Line(1, 5))
    with pytest.raises(RowError, match="no effect, and nothing was written"):
        lines.update(db, 1, price=6, total=7)
    with pytest.raises(RowError, match="no effect"):
        lines.select(id=1).update(db, total=7)
    assert lines.get(db, 1) == Line(1, 5)
    with pytest.raises(RowError, match="no effect"):
        lines.update(db.with_options(strict=False), 1, total=7)


def test_a_record_of_a_subclass_is_refused(db):
    class GoldCard(Card):
        pass

    with pytest.raises(RowError, match="this GoldCard as a Card"):
        cards.put(db, GoldCard(1))
    with pytest.raises(RowError, match="this GoldCard as a Card"), db.batch() as writer:
        writer.put(cards, GoldCard(1))
    with pytest.raises(IncompleteWrite, match="this GoldCard as a Card"):
        load(db, cards, [GoldCard(1)])
    assert all_ids(db) == []
    with pytest.raises(RowError, match="this GoldCard as a Card"):
        cards.put(db.with_options(strict=False), GoldCard(1))


def test_an_index_that_reads_the_clock_is_refused(db):
    @dataclass
    class Bill:
        id: int
        due: dt.date

        @property
        def is_due(self) -> bool:
            return self.due < dt.date.today()

    partial = Index("due", where=lambda bill: bill.due < dt.datetime.now(dt.UTC).date())
    for number, index in enumerate(["is_due", partial]):
        with pytest.raises(SchemaError, match="cannot be stored as a schema"):
            Table(f"trap_bill_{number}", Bill, key="id", index=[index]).put(db, Bill(1, dt.date(2020, 1, 1)))
    assert Table("trap_bill", Bill, key="id", index=["due"]).get(db, 1) is None


class Guest(pydantic.BaseModel):
    email: str
    seen: dt.datetime | None = None
    likes: dict[str, int] = {}

    @pydantic.field_validator("email")
    @classmethod
    def lower(cls, email):
        return email.lower()


guests = Table("trap_guest", Guest, key="email")


class TestListed:
    """What a client does not prevent. The manual lists these, so it must change with them."""

    def test_not_equal_includes_none(self, filled):
        assert cards.select(cards.c.code != "x").allow_scan().count(filled) == 3

    def test_a_key_skips_the_validator_of_its_field(self, db):
        guests.put(db, Guest(email="A@b"))
        assert guests.get(db, "A@b") is None

    def test_a_get_and_a_put_with_the_client_are_two_transactions(self, filled):
        card = cards.get(filled, 0)
        cards.update(filled, 0, limit=6)
        assert cards.put(filled, card).limit == 5

    def test_the_given_record_gets_no_id(self, db):
        numbered, card = Table("trap_numbered", Card, key="id", ids=Sequence("trap_numbered")), Card(None)
        assert numbered.put(db, card).id != numbered.put(db, card).id

    def test_an_update_of_a_missing_row_returns_none(self, db):
        assert cards.update(db, 1, limit=1) is None

    def test_ids_of_two_programs_are_not_in_the_order_of_time(self, new_place):
        place = new_place("served v2")
        with place.connect() as one, place.connect() as other:
            sequence = Sequence("trap_order")
            taken = [sequence.next(client) for _ in range(20) for client in (one, other)]
        assert taken != sorted(taken)

    def test_a_unique_index_does_not_check_rows_with_none(self, db):
        table = Table("trap_pairs", Card, key="id", unique=[("owner", "code")])
        assert len(table.put_many(db, [Card(1), Card(2)])) == 2

    def test_a_zone_comes_back_as_an_offset(self, db):
        guests.put(db, Guest(email="a", seen=dt.datetime(2026, 3, 25, tzinfo=ZoneInfo("Europe/Oslo"))))
        assert not isinstance(guests.get(db, "a").seen.tzinfo, ZoneInfo)

    def test_a_dict_comes_back_sorted(self, db):
        guests.put(db, Guest(email="a", likes={"z": 1, "a": 2}))
        assert list(guests.get(db, "a").likes) == ["a", "z"]

    def test_all_fields_of_a_stored_model_count_as_set(self, db):
        guests.put(db, Guest(email="a"))
        assert guests.get(db, "a").model_fields_set == {"email", "seen", "likes"}
