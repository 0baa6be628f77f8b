"""Prefers the reads that can show a fault. Many drawn queries would find no row."""

from typing import Any

from tests.application.truth.answers import AnyOrder, Call, Refused
from tests.application.truth.database import Database
from tests.application.truth.schema import Table
from tests.application.workload.draw import Draw
from tests.application.workload.reads import draw_read


def fruitful_read(draw: Draw, table: Table, db: Database) -> Call:
    """Draw a read, and mostly draw again if it would find nothing."""
    while True:
        call = draw_read(draw, table)
        if _answer(call, db) or draw.chance(0.3):
            return call


def _answer(call: Call, db: Database) -> Any:
    try:
        answer = call.expect(db)
    except Refused:
        return None
    return answer.items[: answer.most] if isinstance(answer, AnyOrder) else answer
