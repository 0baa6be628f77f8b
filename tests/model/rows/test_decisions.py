"""The pure steps of a write, without a store, for every combination of hooks.

A dict of pairs stands for the store, and a dict of records for what it should mean. After each request the pairs must
be exactly those of the records, and a refusal must be the one that the records call for.
"""

import dataclasses
import functools
import itertools
import random
from datetime import UTC, datetime, timedelta

import pytest

from pytikv.model import RowError, RowExists, Sequence, StaleRow, Table, UniqueViolation
from pytikv.model.rows.changes import DELETE, INSERT, PUT, UPDATE, RowChange, Write, apply_updates, decide, revise
from pytikv.model.rows.expiry import is_expired, time_at
from pytikv.model.storage import registry
from pytikv.types import Timestamp
from tests.support.table_parts import inner_table, row_pairs_of, writer_of

NOW_TS = Timestamp.compose(1_700_000_000_000)
NOW = time_at(NOW_TS)
PAST, LATER = datetime(2001, 1, 1, tzinfo=UTC), NOW + timedelta(days=1)


@dataclasses.dataclass(frozen=True)
class Item:
    id: int | None = None
    email: str | None = None
    city: int = 0
    photo: str = ""
    rev: int = 0
    until: datetime | None = None
    changed: datetime | None = None


OPTIONS = {
    "index": ["city", "changed"],
    "unique": ["email"],
    "ids": Sequence("item"),
    "revision": "rev",
    "expires": "until",
    "updated": "changed",
    "groups": {"photo": ["photo"]},
}
COMBINATIONS = [names for count in range(len(OPTIONS) + 1) for names in itertools.combinations(OPTIONS, count)]


@functools.cache
def items(*names):
    registry._registered.clear()
    return Table("item", Item, key="id", **{name: OPTIONS[name] for name in names})


def pairs_of(table, records):
    return {key: value for record in records for key, value in row_pairs_of(table, record).items()}


def decided(table, store, kind, given, changes=None, ts=NOW_TS, has_new_id=False):
    """Return the pairs that a request changes, without late notes. The dict `store` answers every read."""
    rows, steps = inner_table(table), writer_of(table).pipeline.phases
    write = rows.writer.request(kind, options=Write.Options(changes or {}))
    # Without a catalog, no index counts as built.
    write.write_plan = write.write_plan._replace(unchecked=frozenset())
    write.start_ts, write.now_ts, write.seen = ts, NOW_TS, dict(store)
    if kind in (PUT, INSERT):
        write.rows = [write.encoded(record, has_new_id) for record in given]
    else:
        keys = list(map(rows.layout.encoded, given))
        write.rows = list(map(RowChange, keys, rows.layout.row_keys(keys)))
    write.find_old_rows()
    for row in write.rows if rows.schema.expires else ():
        row.is_expired = row.old is not None and is_expired(rows.stored.field(row.old, "until"), NOW)
    if kind in (UPDATE, DELETE):
        write.rows = [row for row in write.rows if row.old and (kind == DELETE or not row.is_expired)]
    if kind == UPDATE:
        apply_updates(write)

    revise(write, steps.revise)
    for row in write.rows:
        row.compare(rows.stored.entries_of(rows.layout, row.old).entries if row.old else ())
    notes = rows.layout.sweep_key("until")
    return {key: value for key, value in decide(write, steps.decide).items() if not key.startswith(notes)}


def expected(names, before, kind, given, changes, now):
    """Return the records after a request, or the class of its refusal."""
    after, written = dict(before), set()
    for one in given:
        key = one.id if kind in (PUT, INSERT) else one
        old = after.get(key)
        exists = old is not None and (key in written or "expires" not in names or old.until != PAST)
        if kind == DELETE:
            after.pop(key, None)
            continue
        if kind == UPDATE and not exists:
            continue
        new = dataclasses.replace(old, **changes) if kind == UPDATE else one
        if kind == INSERT and exists:
            return RowExists
        if "revision" in names:
            if kind == PUT and new.rev != (old.rev if exists else 0):
                return StaleRow
            new = dataclasses.replace(new, rev=max(new.rev, old.rev if old else 0) + 1)
        if "updated" in names:
            new = dataclasses.replace(new, changed=max(now, before[key].changed) if key in before else now)
        after[key] = new
        written.add(key)
    emails = [record.email for record in after.values() if record.email is not None]
    if "unique" in names and len(set(emails)) < len(emails):
        return UniqueViolation
    return after


def drawn_request(draw, records):
    kind = draw.choice([PUT, PUT, INSERT, UPDATE, DELETE])
    if kind == DELETE:
        return kind, draw.sample(range(5), 2), {}
    if kind == UPDATE:
        changes = draw.choice([{"email": draw.choice("abcd")}, {"city": draw.randrange(3)}, {"photo": "new"}, {}])
        return kind, draw.sample(range(5), draw.choice([1, 2])), changes
    given = []
    for key in draw.choices(range(5), k=draw.choice([1, 2, 3])):
        rev = records[key].rev if key in records and draw.random() < 0.8 else 0
        email = draw.choice([None, *"abcd"])
        # Only a read can free the unique value of an expired row, so such rows have none here.
        until = draw.choice([None, LATER] if email else [None, PAST])
        given.append(Item(key, email, draw.randrange(3), draw.choice("xy"), rev, until))
    return kind, given, {}


@pytest.mark.long
def test_every_combination_of_hooks_stores_what_a_dictionary_would():
    outcomes = set()
    for seed, names in enumerate(COMBINATIONS):
        table, draw, store, records = items(*names), random.Random(seed), {}, {}
        for _ in range(12):
            # A pessimistic transaction may be older than the rows that it replaces.
            ts = Timestamp.compose(NOW_TS.physical_ms - draw.randrange(1000))
            kind, given, changes = drawn_request(draw, records)
            wanted = expected(names, records, kind, given, changes, time_at(ts))
            outcomes.add(dict if isinstance(wanted, dict) else wanted)
            if not isinstance(wanted, dict):
                with pytest.raises(wanted):
                    decided(table, store, kind, given, changes, ts)
                continue
            changed = store | decided(table, store, kind, given, changes, ts)
            store, records = {key: value for key, value in changed.items() if value is not None}, wanted
            assert store == pairs_of(table, records.values()), (names, kind, given, changes)
    assert outcomes == {dict, RowExists, StaleRow, UniqueViolation}


@pytest.mark.long
def test_a_table_has_only_the_hooks_that_it_declares():
    wanted = {
        "index": {"Indexes"},
        "unique": {"Indexes", "UniqueValues", "UnsettledValues", "UncheckedValues"},
        "ids": {"Ids"},
        "revision": {"Revisions"},
        "expires": {"Indexes", "Expiry"},
        "updated": {"Updated"},
        "groups": set(),
    }
    for names in COMBINATIONS:
        found = {type(one).__name__ for one in writer_of(items(*names)).pipeline.phases.hooks}
        # Without a sequence, the key may keep its default None.
        assert found == set().union(*map(wanted.get, names), [] if "ids" in names else ["UnsetKeys"]), names


def test_a_new_id_replaces_no_row_and_an_unset_key_is_refused():
    for names in COMBINATIONS:
        table = items(*names)
        store = pairs_of(table, [Item(1, until=PAST)])
        if "ids" in names:
            with pytest.raises(RowExists, match="with the new id 1"):
                decided(table, store, PUT, [Item(1)], has_new_id=True)
        else:
            with pytest.raises(RowError, match="still has its default None"):
                decided(table, store, PUT, [Item()])


def test_a_row_that_is_written_as_expired_gives_up_a_unique_value_that_another_row_has_or_gets():
    for names in [names for names in COMBINATIONS if {"unique", "expires"} <= set(names)]:
        table, owner, old = items(*names), Item(1, "a"), Item(2, "b")
        store = pairs_of(table, [owner, old])
        gone = dict.fromkeys(pairs_of(table, [old]))
        assert decided(table, store, PUT, [Item(2, "a", until=PAST)]) == gone
        assert decided(table, store, UPDATE, [2], {"email": "a", "until": PAST}) == gone
        both = decided(table, store, PUT, [Item(2, "c", until=PAST), Item(3, "c")])
        assert both == gone | decided(table, store, PUT, [Item(3, "c")])
