"""`ids=`: a sequence fills the key, and a record with a new id never replaces a row."""

import dataclasses
import itertools
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.codec.tuples import encode
from pytikv.errors import IncompleteWrite, StorageError
from pytikv.model import RowError, RowExists, SchemaError, Sequence, Table, bulk
from pytikv.model.export import export
from pytikv.model.storage.dispatch import in_client
from pytikv.model.transfer.load.id_assignment import IdAssigner
from pytikv.model.upkeep.footprint import sequence_key
from tests.model.rows.batch_writes import failing_batch
from tests.support.cases import each_value
from tests.support.direct_writes import write_pairs
from tests.support.item_tables import message
from tests.support.table_parts import inner_table
from tests.support.unstored_tables import put_unstored
from tests.support.user_releases import release


@dataclasses.dataclass
class Order:
    id: int | None = None
    source: str = "shop"


@pytest.fixture
def orders():
    return Table("order", Order, key="id", ids=Sequence("order", block=10))


@pytest.fixture
def without_ids():
    return Table("order", Order, key="id")


def stored(db, table):
    return table.select().all(db.snapshot())


@pytest.mark.parametrize(("server", "remote_driver"), [("1", "blocking"), ("2", "asyncio")], indirect=True)
def test_every_write_fills_the_key(remote_driver, orders):
    db, do, given = remote_driver.db, remote_driver.do, Order()
    do(orders.truncate(db))
    made = [do(orders.put(db, given)), do(orders.insert(db, given))]
    made += do(orders.put_many(db, [given, given])) + do(orders.insert_many(db, [given]))
    batch = db.batch()
    _, id = do(batch.put(orders, given))
    do(batch.flush())
    made.append(Order(id))
    assert given.id is None
    assert [order.id - made[0].id for order in made] == [0, 1, 2, 3, 4, 5]
    assert remote_driver.rows(orders.select().iter(db.snapshot())) == made


def test_threads_and_copies_of_a_table_get_different_ids(db, orders):
    tables = [orders, pickle.loads(pickle.dumps(orders))]
    with ThreadPoolExecutor(4) as pool:
        made = list(pool.map(lambda at: tables[at % 2].insert(db, Order()).id, range(60)))
    assert sorted(made) == [order.id for order in stored(db, orders)]
    assert len(made) == 60


@pytest.mark.parametrize("options", [{}, {"pessimistic": True}, {"pipelined": True, "isolation": "SI"}], ids=str)
def test_ids_that_another_release_has_used_are_skipped(db, orders, without_ids, options):
    orders.put(db, Order())
    without_ids.put_many(db, [Order(id, "old") for id in range(2, 1000)])
    made = db.run(orders.put_many, [Order(), Order()], **options)
    assert 1000 <= made[0].id < made[1].id < 4000
    assert len(stored(db, orders)) == 1001


def test_a_new_id_differs_from_the_given_ones_of_the_same_call(db, orders):
    assert [order.id for order in orders.put_many(db, [Order(), Order(1, "given")])] == [2, 1]
    with db.batch() as batch:
        batch.put(orders, Order(3, "given"))
        assert batch.put(orders, Order()) == ("order", 4)


def test_a_batch_reports_an_id_that_is_taken(db, orders):
    orders.put(db, Order(1, "given"))
    with failing_batch(db) as batch:
        batch.put(orders, Order())
        batch.put(orders, Order())
    (error,) = batch.result.errors.values()
    assert isinstance(error, RowExists)
    assert "sequence.advance" in str(error)
    assert stored(db, orders) == [Order(1, "given"), Order(2)]


def test_a_load_moves_the_sequence_or_takes_ids_from_it(db, orders):
    orders.put(db, Order())
    assert bulk.load(db, orders, [Order(500, "old"), Order(5, "old")]).is_complete
    assert orders.put(db, Order()).id == 501
    report = bulk.load(db, orders, (Order(source=str(at)) for at in range(300)))
    assert (report.is_complete, report.rows, report.acknowledged, report.duplicates) == (True, 300, 300, 0)
    assert [order.source for order in stored(db, orders)[4:]] == [str(at) for at in range(300)]


def test_a_load_refuses_rows_that_it_could_lose_or_double(db, orders, tmp_path):
    (error,) = bulk.load(db, orders, [Order(), Order(1, "given")], max_errors=1).errors
    assert error.line == 2
    assert "is None in only some rows" in error.reason
    for max_errors in (0, 100):
        with pytest.raises(RowError, match="may write a row twice"):
            bulk.load(db, orders, [Order(), Order()], checkpoint=tmp_path / "state", max_errors=max_errors)
    assert not (tmp_path / "state").exists()


def test_a_load_with_a_checkpoint_skips_single_rows_without_ids(db, orders, tmp_path):
    report = bulk.load(db, orders, [Order(), Order(7, "given")], checkpoint=tmp_path / "state", max_errors=1)
    assert ([error.line for error in report.errors], stored(db, orders)) == ([1], [Order(7, "given")])


@pytest.mark.parametrize("max_errors", [0, 1])
@pytest.mark.parametrize(("id", "last", "warns"), [(None, "bad", True), (None, Order(), False), (1, "bad", False)])
def test_a_load_that_gave_ids_warns_against_repeating_it(db, orders, max_errors, id, last, warns):
    try:
        report = bulk.load(db, orders, [Order(id), last], max_errors=max_errors)
    except IncompleteWrite as error:
        report = error.result
    assert any("would add them again" in note for note in report.notes) == warns


def numbered(default, key):
    """Return a table without `ids=`, and the same one with it."""
    cls = dataclasses.make_dataclass("Line", [("order", int), ("text", str), ("id", int | None, default)])
    return Table("line", cls, key=key), Table("line", cls, key=key, ids=Sequence("line"))


@each_value(
    pytest.mark.parametrize("source", ["rows.jsonl", "rows.csv", "query"]),
    pytest.mark.parametrize(
        ("default", "key", "keys"),
        [
            (0, "id", [(1, 0), (1, 1), (1, 2)]),
            (0, "id", [(1, -1), (1, 0)]),
            (0, ("order", "id"), [(1, 0), (2, 0), (2, 1), (3, 0)]),
            (None, ("order", "id"), [(1, None), (1, 1), (2, None)]),
        ],
    ),
)
def test_rows_under_the_default_id_are_loaded_back(db, tmp_path, source, default, key, keys):
    plain, with_ids = numbered(default, key)
    table = plain if default is None else with_ids
    rows = [plain.cls(order, "a", id) for order, id in keys]
    put_unstored(db, plain, *rows)
    if source != "query":
        export(db, table, tmp_path / source)
    # The first load replaces the rows, and the second fills an empty table.
    for options in ({}, {"checkpoint": tmp_path / "state"}):
        # A record with the default id is new, but a dict can name that id.
        given = rows if default is None else map(dataclasses.asdict, rows)
        report = bulk.load(db, table, iter(given) if source == "query" else tmp_path / source, **options)
        assert (report.is_complete, report.errors) == (True, [])
        assert stored(db, table) == rows
        table.truncate(db)


@pytest.mark.parametrize("key", ["id", ("order", "id")])
@pytest.mark.parametrize("default", [0, None])
@pytest.mark.parametrize("has_ids", [False, True])
def test_no_row_of_a_load_replaces_another_through_its_default_id(db, default, key, has_ids):
    table = numbered(default, key)[has_ids]
    for number, ids in enumerate(itertools.product([default, 7000], repeat=3)):
        # Without `ids=`, 0 is an id like any other.
        if ids.count(7000) > 1 or (default == 0 and not has_ids):
            continue
        table.truncate(db)
        report = bulk.load(db, table, [table.cls(1, str(at), id) for at, id in enumerate(ids)], max_errors=3)
        refused = {str(error.line - 1) for error in report.errors}
        assert {row.text for row in stored(db, table)} == set("012") - refused, ids
        assert bool(refused) == (number > 0 or not has_ids)


def test_a_load_tells_of_a_row_that_it_stores_under_the_default_id(db, tmp_path):
    cls = dataclasses.make_dataclass("Line", [("text", str), ("id", int, 0)])
    table = Table("line", cls, key="id", ids=Sequence("line"))
    (tmp_path / "rows.csv").write_text("text,id\na,1\nb,2\nc,0\n")
    (note,) = bulk.load(db, table, tmp_path / "rows.csv").notes
    assert "a row whose 'id' has its default is stored under that default" in note


def test_a_source_may_reuse_its_record_while_the_load_looks_ahead(db):
    table = numbered(0, ("order", "id"))[1]

    def lines():
        line = table.cls(0, "a")
        for line.order in range(3):
            yield line

    (note,) = bulk.load(db, table, lines()).notes
    assert "count as new" in note
    assert [(row.order, row.id) for row in stored(db, table)] == [(0, 1), (1, 2), (2, 3)]


def test_the_last_field_of_a_longer_key(db):
    table = Table("order", Order, key=("source", "id"), ids=Sequence("order"))
    assert bulk.load(db, table, [Order(7, "a")]).is_complete
    assert table.put(db, Order()) == table.get(db, ("shop", 8)) == Order(8)


def test_a_key_that_nobody_has_set_is_refused(db, without_ids):
    for write in (without_ids.put, without_ids.insert, lambda db, one: db.batch().put(without_ids, one)):
        with pytest.raises(RowError, match=r"still has its default None.*ids=Sequence\('order'\)"):
            write(db, Order())
    with pytest.raises(IncompleteWrite, match="still has its default None"):
        bulk.load(db, without_ids, [Order()])


def test_none_stays_a_valid_key(db, without_ids):
    chosen = Table("order", dataclasses.make_dataclass("Chosen", [("id", int | None)]), key="id")
    chosen.put(db, chosen.cls(None))
    assert without_ids.update(db, None, source="kept") == Order(None, "kept")
    assert without_ids.select().backfill(db, lambda _: {"source": "filled"}).changed == 1
    assert Table("pair", Order, key=("source", "id")).put(db, Order()) == Order()


def test_a_sequence_moves_only_forward(driver):
    db, do, ids = driver.db, driver.do, Sequence("s", block=10)
    assert do(ids.next(db)) == 1
    do(ids.advance(db, 4))
    assert do(ids.next(db)) == 5
    do(ids.advance(db, 100))
    do(ids.advance(db, 7))
    assert do(ids.next_many(db, 2)) == [101, 102]
    assert do(Sequence("s", first=5001).next(db)) == 5001
    assert do(Sequence("s").next(db)) == 5101


def test_bad_declarations():
    with pytest.raises(pytikv.WrongType, match=r"ids must be a pytikv\.model\.Sequence, not str"):
        Table("order", Order, key="id", ids="order")
    with pytest.raises(SchemaError, match="for the key field 'source'"):
        Table("order", Order, key="source", ids=Sequence("order"))


def test_a_load_looks_past_bad_rows_for_an_id(db):
    cls = dataclasses.make_dataclass("Ticket", [("id", int, 0), ("seat", str, "")])
    tickets = Table("ticket", cls, key="id", ids=Sequence("ticket"))
    bulk.load(db, tickets, [])
    bulk.load(db, tickets, [{"seat": []}, {"id": 0, "seat": "a"}, {"seat": []}, cls(5, "b")], max_errors=2)
    assert stored(db, tickets) == [cls(0, "a"), cls(5, "b")]
    assert tickets.put(db, cls()).id == 6


@pytest.mark.parametrize(("loaded", "following"), [(-1, 0), (0, 1)])
def test_a_load_moves_a_sequence_that_begins_at_zero(db, loaded, following):
    sequence = Sequence("order", first=0)
    bulk.load(db, Table("order", Order, key=("source", "id"), ids=sequence), [Order(loaded)])
    assert sequence.next(db) == following


def test_a_sequence_reserves_one_block_or_what_the_call_lacks(db):
    one, other = Sequence("order", block=3), Sequence("order", block=1)
    assert (one.next_many(db, 1), other.next(db)) == ([1], 4)
    assert (one.next_many(db, 6), other.next(db)) == ([2, 3, 5, 6, 7, 8], 9)
    assert one.next(db) == 10
    one.advance(db, 11)
    one.advance(db, 0)
    assert one.next(db) == 12
    assert [Sequence("default").next(db) for _ in range(2)] == [1, 101]


def test_a_sequence_refuses_numbers_beyond_its_limits(db):
    sequence = Sequence("order", first=2**62, block=2**31)
    for call in (
        lambda: Sequence("order", first=-1),
        lambda: Sequence("order", first=2**62 + 1),
        lambda: Sequence("order", block=0),
        lambda: Sequence("order", block=2**31 + 1),
        lambda: sequence.next_many(db, 0),
        lambda: sequence.advance(db, -1),
    ):
        with pytest.raises(pytikv.InvalidArgument, match="must be between"):
            call()


def test_the_strides_past_taken_ids_double(db, orders, without_ids):
    put_unstored(db, without_ids, *map(Order, (1, 2, 4, 8)))
    assert orders.put(db, Order()).id == 16


def test_a_batch_takes_one_id_for_each_record(db, orders):
    with db.batch() as batch:
        assert [batch.put(orders, Order())[1] for _ in range(2)] == [1, 2]


def test_the_default_of_the_field_is_never_given_as_an_id(db):
    table = release(("line", int, 2), key="line", ids=Sequence("line"))
    assert [row.line for row in table.put_many(db, [table.cls(0)] * 3)] == [1, 3, 4]
    assert table.put(db, table.cls(0)).line == 5


def test_a_damaged_sequence_is_named(db):
    write_pairs(db, {sequence_key("order", b""): encode(("seven",))})
    with pytest.raises(StorageError, match="sequence 'order' has a stored value that is not a number"):
        Sequence("order").next(db)


def test_the_id_of_a_message_must_be_optional():
    with pytest.raises(SchemaError, match="'id' to be optional"):
        Table("order", message().cls, key="id", ids=Sequence("order"))


def test_a_sequence_advances_exactly_within_its_block_and_in_the_store(db):
    sequence = Sequence("order", first=0)
    assert sequence.next_many(db, 1) == [0]
    for past, wanted in [(0, 1), (5, 6)]:
        sequence.advance(db, past)
        assert sequence.next(db) == wanted
    assert Sequence("order", block=1).next(db) == 100
    sequence.advance(db, 500)
    assert Sequence("order").next(db) == 501


def test_the_stock_of_a_load_grows_fourfold_and_is_used_in_order(db, orders):
    keys, ids = IdAssigner(inner_table(orders), can_repeat=False), []
    assert not keys.must_reserve
    assert list(keys.decided(iter([(1, Order())]), pytest.fail)) == [(1, Order())]
    for total in (256, 256 + 1024):
        for _ in range(2):
            in_client(db, lambda core: keys.before_wave(backend_of(core), []))
        assert keys.next_id("no order") is None
        while not keys.must_reserve:
            ids.append(keys.next_id(Order()))
        assert ids == list(range(1, total + 1))


def test_a_load_moves_its_sequence_by_the_last_part_of_its_keys(db):
    sequence = Sequence("order", first=0, block=1)
    keys = IdAssigner(inner_table(Table("order", Order, key="id", ids=sequence)), can_repeat=False)
    for wave, wanted in [([], 0), ([(90, 80, 7), (90, 80, 5)], 8)]:
        in_client(db, lambda core, wave: keys.before_wave(backend_of(core), wave), wave)
        assert sequence.next(db) == wanted


def test_a_load_decides_once_by_its_first_rows_and_passes_all_rows_on(monkeypatch):
    monkeypatch.setattr("pytikv.model.transfer.load.id_assignment._LOOK_AHEAD", 3)
    table = release(("line", int, 0), key=("id", "line"), ids=Sequence("line"))
    for given, fills, notes in [
        ([(1, 0), (2, 0), (3, 5), (4, 0)], False, 0),
        ([(1, 0), (2, 0), (3, 0), (4, 5)], True, 1),
        ([(1, 0), (1, 0), (3, 5)], True, 0),
        ([(object(), 0), (2, 5)], False, 0),
    ]:
        keys, noted = IdAssigner(inner_table(table), can_repeat=False), []
        rows = list(enumerate(itertools.starmap(table.cls, given)))
        assert (list(keys.decided(iter(rows), noted.append)), keys.fills, len(noted)) == (rows, fills, notes)
