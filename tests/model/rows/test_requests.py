"""The number of requests that operations on tables need."""

from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from pytikv.client.txn.for_tables.access import has_written
from pytikv.codec.tuples import encode
from pytikv.model import Table
from pytikv.testing.sim import World
from tests.support.model_tables import make_table
from tests.support.table_parts import inner_table, layout_of
from tests.support.txn_world import Store

PREFIX = b"requests/"
Work = Callable[[Any], Coroutine[Any, Any, Any]]


def requests(table: Table[Any], work: Work, *, borders: int = 0, **options: Any) -> list[str]:
    """Return the requests of some work in its own transaction. The table is already known, and row 1 exists."""
    with World(1) as world:
        store = Store(world)
        places = [("user", "by_tag"), ("user", "email"), ("user", 0)][:borders]
        store.split(*(table.schema.prefix + encode(place) for place in places))
        node = store.node()

        async def run() -> list[str]:
            async with node.begin() as txn:
                await table.put(txn, table.cls(id=1, email="one", tags=["x", "y"]))
            node.steps.clear()
            async with node.begin(**options) as txn:
                await work(txn)
            return [name for name in node.names() if name != "timestamp"]

        return store.run(run(), node)


@pytest.fixture(params=[False, True], ids=["one value", "groups"])
def table(request: pytest.FixtureRequest) -> Table[Any]:
    return make_table("dataclass", groups=request.param, prefix=PREFIX + b"%d" % request.param)


def new(table: Table[Any], *numbers: int) -> list[Any]:
    return [table.cls(id=number, email=f"{number}", tags=["x", "z"]) for number in numbers]


def test_an_insert_is_one_read_and_one_prewrite(table: Table[Any]) -> None:
    sent = requests(table, lambda txn: table.insert(txn, new(table, 2)[0]))
    assert sent == ["KvBatchGet", "KvPrewrite"]  # committed by its prewrite


def test_many_inserts_need_no_more_requests(table: Table[Any]) -> None:
    sent = requests(table, lambda txn: table.insert_many(txn, new(table, *range(2, 22))))
    assert sent == ["KvBatchGet", "KvPrewrite"]


def test_an_insert_is_one_prewrite_per_region(table: Table[Any]) -> None:
    sent = requests(table, lambda txn: table.insert(txn, new(table, 2)[0]), borders=3)
    assert sent.count("KvPrewrite") == 4
    assert sent.count("KvBatchGet") <= 2  # the region of the row, and that of the unique entries


def test_a_change_without_unique_values_reads_once(table: Table[Any]) -> None:
    sent = requests(table, lambda txn: table.update(txn, 1, age=1))
    assert sent in (["KvGet", "KvPrewrite"], ["KvBatchGet", "KvPrewrite"])


def test_a_pessimistic_insert_locks_the_row_and_then_all_other_keys(table: Table[Any]) -> None:
    sent = requests(table, lambda txn: table.insert(txn, new(table, 2)[0]), pessimistic=True)
    assert sent.count("KvPessimisticLock") == 2
    assert sent.count("KvPrewrite") == 1


def test_reads_are_one_request(table: Table[Any]) -> None:
    assert len(requests(table, lambda txn: table.get(txn, 1))) == 1
    assert len(requests(table, lambda txn: table.get(txn, 1, fields=["age"]))) == 1
    assert len(requests(table, lambda txn: table.get(txn, 1, fields=["photo"]))) == 1
    assert len(requests(table, lambda txn: table.get_many(txn, range(50)))) == 1
    assert len(requests(table, lambda txn: table.exists(txn, 1))) == 1
    assert len(requests(table, lambda txn: table.by(txn, email="one"))) == 2


def test_a_table_without_indexes_is_written_without_a_read() -> None:
    plain = Table("plain", make_table("dataclass", prefix=b"other").cls, key="id", prefix=PREFIX)
    assert requests(plain, lambda txn: plain.put(txn, plain.cls(1))) == ["KvPrewrite"]


async def _edit(table: Table[Any], txn: Any) -> None:
    await table.put(txn, await table.get_for_update(txn, 1))


CHANGES = {
    "put": lambda table, txn: table.put(txn, table.cls(id=1, email="other", age=7)),
    "put_many": lambda table, txn: table.put_many(txn, [table.cls(id=1, email="one", age=7)]),
    "update": lambda table, txn: table.update(txn, 1, email="other", age=7),
    "delete": lambda table, txn: table.delete(txn, 1),
    "get_for_update and put": _edit,
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_pessimistic_write_locks_the_row_before_the_entries_that_it_changes(table: Table[Any], change: str) -> None:
    """With any other order, two transactions that change the same single row can deadlock."""
    layout = layout_of(table)
    places = inner_table(table).stored.places(layout.encoded(1))

    async def work(txn: Any) -> None:
        await CHANGES[change](table, txn)
        node = txn._backend
        sent = node.requests("KvPessimisticLock")
        locked = [[node.codec.decode_key(one.key) for one in request.mutations] for request in sent]
        assert locked[0] == places[:1]
        assert all(key in places or has_written(txn, key) for keys in locked for key in keys)

    requests(table, work, borders=3, pessimistic=True)


def test_an_update_reads_a_new_unique_value_together_with_its_row(table: Table[Any]) -> None:
    assert requests(table, lambda txn: table.update(txn, 1, email="new")) == ["KvBatchGet", "KvPrewrite"]
