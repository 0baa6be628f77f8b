"""Prefers the calls that can show a fault. Most drawn writes would not change the answer of a drawn query."""

from __future__ import annotations

import copy
from typing import Any

from tests.application.truth.answers import AnyOrder, Call, Refused
from tests.application.truth.database import Database
from tests.application.truth.schema import Table
from tests.application.workload import pairs, writes
from tests.application.workload.draw import Draw
from tests.application.workload.reads import draw_read, get

_TRIES = 20


def fruitful_read(draw: Draw, table: Table, db: Database) -> Call:
    """Draw a read, and mostly draw again if it would find nothing."""
    while True:
        call = draw_read(draw, table)
        if _answer(call, db) or draw.chance(0.3):
            return call


def write_against(reads: list[Call], draw: Draw, db: Database) -> Call:
    """Draw a write of one row that changes an answer, and that a check can easily miss.

    At best it changes only one answer, so that no other read causes the conflict. Often it adds a row to that answer,
    which only the check of a range can notice.
    """
    before, wants_phantom = [_answer(read, db) for read in reads], draw.chance(0.7)
    tables = [table for name, table in draw.schema.tables.items() if f"{name}." in reads[0].source]
    by_merit = {}
    for _ in range(_TRIES):
        write = draw.choice([writes.update, writes.put, writes.put, writes.delete])(draw, draw.choice(tables))
        changed = copy.copy(db)
        after = [_answer(read, changed) for read in reads] if _answer(write, changed) else before
        changes = [(old, new) for old, new in zip(before, after, strict=True) if repr(old) != repr(new)]
        is_phantom = any(isinstance(new, list) and len(new) > len(old or ()) for old, new in changes)
        merit = bool(changes), len(changes) == 1, is_phantom or not wants_phantom
        by_merit[merit] = write
        if all(merit):
            break
    return by_merit[max(by_merit)]


def read_and_rival(draw: Draw, table: Table, db: Database) -> tuple[Call, Call]:
    """Draw a read, and a write for another transaction that touches the same data."""
    if draw.has("plain keys") and draw.chance(0.5):
        return pairs.scan_pairs(draw), pairs.write_pairs(draw)
    if (rows := db.rows(table)) and draw.chance(0.5):
        key = table.key_of(draw.choice(rows))
        return get(draw, table, key), writes.update(draw, table, key)
    read = fruitful_read(draw, table, db)
    return read, write_against([read], draw, db)


def _answer(call: Call, db: Database) -> Any:
    try:
        answer = call.expect(db)
    except Refused:
        return None
    return answer.items[: answer.most] if isinstance(answer, AnyOrder) else answer
