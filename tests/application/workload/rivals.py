"""Draws the write of another client that a transaction must notice. Most drawn writes would not matter to it."""

import functools
import re
from collections.abc import Callable, Sequence
from typing import Any

from tests.application.truth.answers import Call, Refused
from tests.application.truth.database import Database
from tests.application.truth.query import Query
from tests.application.truth.rules import Stored
from tests.application.truth.schema import Table
from tests.application.workload import pairs, queries, reads, writes
from tests.application.workload.draw import Draw, fields_of

_TRIES = 15

Written = set[tuple[str, Any]]


def reads_of_parts(draw: Draw, table: Table) -> list[Call]:
    """Draw reads of different fields of the same rows. The check must remember all that they have used."""
    key, index = draw.likely_key(table), draw.choice([None, *(one for one in table.indexes if not one.is_new)])

    def by_query():
        form = queries.only(draw.some(fields_of(table), 1, 2))
        return reads.all_of(Query(table, order=table.key, using=index, form=form))

    calls = [reads.get(draw, table, key) if draw.chance(0.6) else by_query() for _ in range(draw.randint(1, 3))]
    if draw.chance(0.3):
        source = f"{table.name}.get(txn, {reads.given(key)})"
        calls.append(Call(source, lambda db: db.get_until_commit(table, key)))
    return calls


def rival_of(calls: Sequence[Call], draw: Draw, table: Table | None) -> Call:
    """Draw a small write after which some calls would do something else. Without a table, it is one of plain keys.

    At best it matters to only one call and writes no row of these calls, so that nothing else causes the conflict.
    """
    db, candidate = draw.guess(), _candidates(calls, draw, table)
    before, by_merit = _effects(calls, db.copy()), {}
    own = set() if draw.chance(0.2) else set().union(*(written for _, written in before))
    for _ in range(_TRIES):
        write, changed = candidate(), db.copy()
        [(_, written)] = _effects([write], changed)
        after = _effects(calls, changed) if written else before
        changes = sum(old != new for old, new in zip(before, after, strict=True))
        merit = bool(written), changes > 0, own.isdisjoint(written), changes == 1
        by_merit[merit] = write
        if all(merit):
            break
    return by_merit[max(by_merit)]


def _candidates(calls: Sequence[Call], draw: Draw, table: Table | None) -> Callable[[], Call]:
    if table is None:
        return lambda: draw.skewed([pairs.write_pair, pairs.write_pair, pairs.move_pair])(draw)
    words = set(re.findall(r"\w+", draw.choice(calls).source)) if calls else ()
    update = functools.partial(writes.update_one_field, preferred=words)
    # Otherwise the kind that most easily changes an answer would nearly always win.
    kinds = draw.some([update] * 4 + [writes.insert, writes.insert, writes.put, writes.delete], 1, 3)
    tables = draw.choice([[table], [table, *draw.schema.tables.values()]])
    return lambda: draw.choice(kinds)(draw, draw.choice(tables))


def _effects(calls: Sequence[Call], db: Database) -> list[tuple[str, Written]]:
    """Make some calls. Return the answer of each, and the rows that it has written."""
    effects = []
    for call in calls:
        before = db.stored
        try:
            answer = call.expect(db)
        except Refused as refused:
            answer, db.stored = refused, before
        effects.append((repr(answer), _written(before, db.stored)))
    return effects


def _written(old: Stored, new: Stored) -> Written:
    names = [name for name in new if new[name] is not old[name]]
    return {(name, key) for name in names for key in old[name] | new[name] if old[name].get(key) != new[name].get(key)}
