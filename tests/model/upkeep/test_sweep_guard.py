"""A guarded sweep writes only while the stored schema has its expiry, and no restore writes to its table."""

import dataclasses
import datetime

import msgspec
import pytest

import pytikv
from pytikv.backup import Unfinished
from pytikv.backup.spans import Span
from pytikv.client.txn.reads.restores import encode_record
from pytikv.client.unfinished import RECORD_PREFIX
from pytikv.model import SchemaError
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.walk import Pace
from pytikv.model.upkeep.sweep import Sweep, Unattended
from tests.model.binding.stores import change_async
from tests.support.cases import each_pair
from tests.support.deployments import deploy
from tests.support.direct_writes import write_pairs
from tests.support.expiry import Clock, Login, at, logins, stored_ids
from tests.support.table_parts import encoded_row, inner_table, layout_of

__all__ = ["at"]


def sweep(db, table, state, pause=None):
    def run(core):
        job = Sweep(core, inner_table(table), Pace(2), None, state)
        job.pause = pause
        return job.run()

    return in_client(db, run)


def mark(start):
    marker = Unfinished("restore", "folder", [Span("txn", start, start + b"\0")], "id")
    return lambda core: core.run(lambda txn: txn.put(marker.key, msgspec.json.encode(marker)))


def remove_expiry(table):
    return lambda core: change_async(core, table, lambda schema: schema.replace(expires=None))


CHANGES = {
    "expiry removed": lambda table, options: remove_expiry(table),
    "a row restored": lambda table, options: mark(encoded_row(table, Login(3)).row_key),
    "entries restored": lambda table, options: mark(table.schema.place.index_head(table.schema.expiry_index)),
    "position restored": lambda table, options: mark(layout_of(table).sweep_key(table.schema.expiry_index)),
}


@each_pair(
    pytest.mark.parametrize("options", [{}, {"keys": "text"}], ids=str),
    pytest.mark.parametrize("change", CHANGES),
    pytest.mark.parametrize("left", [4, 2, 0]),
)
def test_a_sweep_writes_nothing_after_a_change(db, at, options, change, left):
    table, seen = logins(**options), []
    table.put_many(db, [Login(key, None, at(20)) for key in range(4)])
    at.now = 30
    steps = iter([2, 0])

    async def make_change(core):
        await CHANGES[change](table, options)(core)
        seen.extend([pair async for pair in (await core.snapshot()).scan()])

    async def pause():
        if next(steps) == left:
            await make_change(db._core)

    if left == 4:
        in_client(db, make_change)
    with pytest.raises(SchemaError, match="should not be swept"):
        sweep(db, table, Unattended(), pause)
    assert (len(stored_ids(db, table)), list(db.snapshot().scan())) == (left, seen)


def test_neither_a_restore_of_other_keys_nor_a_renamed_field_stops_a_sweep(db, at, migrations):
    table = logins(unique=[], index=[pytikv.model.Index("until", name="time")])
    deploy(db, migrations, [table])
    table.put(db, Login(1, None, at(-1)))
    fields = [("id", int), ("token", str | None, None), ("end", datetime.datetime | None, None), ("user", int, 0)]
    index = pytikv.model.Index("end", name="time")
    renamed = logins(cls=dataclasses.make_dataclass("Login", fields), unique=[], index=[index], expires="end")
    migrations.make([renamed], "rename", renames={"login.until": "end"})
    migrations.apply(db)
    in_client(db, mark(b"other"))
    assert sweep(db, table, Unattended()).changed == 1


@pytest.mark.parametrize("strict", [True, False])
def test_the_sweep_of_an_earlier_release_is_refused(strict):
    with pytikv.TransactionClient.connect("embedded://:memory:", strict=strict) as db:
        table = logins()
        table.put(db, Login(1, None, Clock(db)(-1)))
        in_client(db, remove_expiry(table))
        with pytest.raises(SchemaError, match="expires"):
            table.sweep(db)
        assert stored_ids(db, table) == [1]


def test_a_new_expiry_deletes_no_row_without_a_migration(db, at):
    older = logins(expires=None, index=["until"])
    older.put(db, Login(1, None, at(-1)))
    with pytest.raises(SchemaError, match="needs a migration"):
        logins(index=["until"]).sweep(db)
    assert stored_ids(db, older) == [1]


def test_an_idle_sweep_remembers_its_position_until_a_restore(db, at):
    table, state = logins(unique=[]), Unattended()
    row = encoded_row(table, table.put(db, Login(1, None, at(20))))
    # The entry of an unreadable row stays, so it shows where a sweep looks.
    write_pairs(db, {row.row_key: b"\xff"})
    before = list(db.snapshot().scan())
    at.now = 30
    assert [sweep(db, table, state).rows for _ in range(2)] == [1, 0]
    assert list(db.snapshot().scan()) == before
    write_pairs(db, {RECORD_PREFIX + b"0": encode_record("restore", [(b"", b"")], db.current_timestamp())})
    assert sweep(db, table, state).rows == 1
