"""Draw a chain of options, and compare each ending of the query with plain Python."""

import collections
import enum

import pytest

from pytikv.model import Desc, RowError, RowMissing


def value_of(record, name):
    if hasattr(record, "HasField") and not record.HasField(name):
        return None
    return getattr(record, name)


def plain(value):
    return value.value if isinstance(value, enum.Enum) else value


def in_order(records, order):
    """Sort by names and `Desc` of names. Ties stay as they are."""
    for part in reversed(order):
        name = part.value if isinstance(part, Desc) else part

        def rank(record, name=name):
            value = plain(value_of(record, name))
            return value is not None, value

        records = sorted(records, key=rank, reverse=isinstance(part, Desc))
    return records


def all_pages(query, txn):
    rows, cursor = query.page(txn)
    seen = set()
    while cursor is not None:
        assert cursor not in seen, "the pages go in a circle"
        seen.add(cursor)
        more, cursor = query.page(txn, cursor)
        assert more
        rows += more
    return rows


def counts(records, name, *, by_element):
    values = [value_of(record, name) for record in records]
    if by_element:
        values = [element for value in values for element in set(value or ())]
    return collections.Counter(values)


def compare_chain(rng, txn, query, matching, order, scalars, lists):
    """`matching` has the records of `query`, in the order of their keys."""
    offset, limit = rng.choice([0, 0, 1, 3, 9]), rng.choice([None, None, 0, 1, 2, 7])
    steps = [
        lambda query: query.order_by(*order),
        lambda query: query.offset(offset),
        lambda query: query.limit(limit),
        lambda query: query.allow_sort(),
    ]
    for step in rng.sample(steps, len(steps)):
        query = step(query)
    try:
        query.explain()
    except RowError:
        query = query.allow_scan()
    following = in_order(matching, order)[offset:]
    try:
        compare_rows(rng, txn, query, following[:limit], is_ordered=order or offset or limit is not None)
        compare_counts(txn, query, following[:limit], rng.choice(scalars + lists), lists)
        assert all_pages(query.limit(rng.choice([2, 3, 8])), txn) == following
    except Exception as error:
        error.add_note(f"{query}: {query.explain()}")
        raise


def compare_rows(rng, txn, query, wanted, *, is_ordered):
    found = query.all(txn) if rng.random() < 0.5 else list(query.iter(txn))
    ids, wanted_ids = query.values("id").all(txn), [record.id for record in wanted]
    if not is_ordered:
        found.sort(key=wanted.index)
        ids, wanted_ids = sorted(ids), sorted(wanted_ids)
    assert (found, ids) == (wanted, wanted_ids)
    assert query.first(txn) == next(iter(wanted), None)
    if len(wanted) == 1:
        assert query.only("id").one(txn) == {"id": wanted[0].id}
    else:
        with pytest.raises(RowError, match=r"no row|more than one") as raised:
            query.one(txn)
        assert isinstance(raised.value, RowMissing) == (not wanted)


def compare_counts(txn, query, wanted, name, lists):
    assert query.count(txn) == len(wanted)
    assert query.exists(txn) is bool(wanted)
    assert query.count_by(txn, name) == counts(wanted, name, by_element=name in lists), name


def change_some(rng, txn, query, matching, order, changes):
    """Update or delete a drawn slice of a query. Return the records that it must have hit, and whether it deleted."""
    offset, limit = rng.choice([0, 0, 0, 2]), rng.choice([None, None, 1, 3])
    query = query.order_by(*order).offset(offset).limit(limit).allow_sort().allow_scan()
    wanted, deletes = in_order(matching, order)[offset:][:limit], rng.random() < 0.3
    count = query.delete(txn) if deletes else query.update(txn, **changes)
    assert count == len(wanted), query
    return wanted, deletes


def change_in_steps(rng, db, query, matching, function):
    """Like `change_some`, as a job for all rows."""
    options, deletes = {"batch": rng.choice([1, 2, 256]), "jobs": rng.choice([1, 3])}, rng.random() < 0.3
    query = query.allow_scan()
    done = query.delete_in_steps(db, **options) if deletes else query.backfill(db, function, **options)
    assert done.changed == len(matching), (query, options)
    return matching, deletes
