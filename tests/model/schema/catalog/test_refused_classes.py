"""A class that would misread a table is refused at every call, and the others pay little for that check."""

import datetime

import pytest

import pytikv
from pytikv.model import SchemaError
from pytikv.model.schema.catalog import leases
from tests.model.schema.catalog.calls import CALLS, NAME, release, write
from tests.support.cases import each_pair
from tests.support.earlier_tables import description_of, remove_schema
from tests.support.table_parts import catalog_key_of

UNTIL = ("until", datetime.datetime | None, None)
TAG = ("tag", str, "")
MISFITS = {"shards": (TAG, {"shards": 2}), "codec": (TAG, {"codec": "msgpack"}), "tag": (("tag", bytes, b""), {})}


@each_pair(
    pytest.mark.parametrize("has_schema", [True, False]),
    pytest.mark.parametrize("expires", [None, "until"]),
    pytest.mark.parametrize("cause", MISFITS),
)
def test_every_call_of_a_class_that_would_misread_is_refused(db, has_schema, expires, cause):
    options = {"index": ["name"], "expires": expires}
    write(db, stored := release(NAME, TAG, UNTIL, **options))
    if not has_schema:
        remove_schema(db, stored, description_of(stored))
    field, more = MISFITS[cause]
    other, before = release(NAME, field, UNTIL, **options, **more), list(db.snapshot().scan())
    for call in CALLS.values():
        with pytest.raises(SchemaError, match=cause):
            call(db, other)
    assert list(db.snapshot().scan()) == before


def test_a_running_program_notices_that_another_class_has_created_the_table(db):
    users = release(NAME)
    with users.watch(db) as watch:
        assert users.get(db, 1) is None
        write(db, release(NAME, shards=2))
        with pytest.raises(SchemaError, match="shards"):
            users.get(db, 1)
        with pytest.raises(SchemaError, match="shards"):
            watch.poll(30)


def test_the_catalog_row_does_not_grow_with_the_class(db):
    users = release(*((f"field{at}", int, 0) for at in range(200)))
    write(db, users)
    assert len(db.snapshot().get(catalog_key_of(users))) < 300


@pytest.mark.parametrize("ts", [None, pytikv.types.MAX_TIMESTAMP])
def test_reads_ask_for_the_catalog_once_in_a_lease(db, ts, monkeypatch, lasting_leases):
    users = release(NAME)
    write(db, users)
    monkeypatch.setattr(leases.Leases, "read", None)
    monkeypatch.setattr(leases, "now_ts", None)
    assert [users.get(db.snapshot(ts), 1).name for _ in range(3)] == ["Ada"] * 3
