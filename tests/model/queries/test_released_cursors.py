"""Browsers may hold cursors during an upgrade. `Table.page` of commit 0f4b2f3a wrote these, before the given rows."""

import dataclasses
import datetime
import enum

import pytest

from pytikv.model import CursorError, Desc, Index, Table
from tests.support.unstored_tables import put_unstored


class Plan(enum.Enum):
    FREE = "free"
    PRO = "pro"


@dataclasses.dataclass
class Account:
    id: int
    plan: Plan
    score: float
    tags: list[str]
    note: str | None
    seen: datetime.datetime

    @property
    def level(self) -> int:
        return self.id % 2


NOON = datetime.datetime(2026, 1, 1, 12, tzinfo=datetime.timezone(datetime.timedelta(hours=1)))


@pytest.mark.parametrize(
    ("keys", "query", "cursor", "following"),
    [
        (
            "tuple",
            lambda t: t.select(t.c.score.in_([0, 1, 2])).order_by(Desc("id")),
            "p2000ecgDCheNbZ1mvwOk0oCm-YPeneJIcAAAAAAAAAAFQU",
            [4, 3, 2, 1, 0],
        ),
        (
            "tuple",
            lambda t: t.select(
                t.c.id >= 0, t.c.id < 9, t.c.score >= 1, t.c.plan.in_([Plan.PRO]), ~(t.c.tags.contains("c"))
            ),
            "bVvTqmNFfknqx6kkZOLdLRhhHMQxbwqVFQI",
            [3, 4, 5],
        ),
        (
            "tuple",
            lambda t: t.select(t.c.score < 2, ~(t.c.note.in_({None, "y"})), seen=NOON),
            "UWzZo9qitqogNrgGCk_oo5A1aripMr-cIYAAAAAAAAAAFA",
            [1, 2, 3],
        ),
        (
            "tuple",
            lambda t: t.select(t.c.tags.contains_prefix("")).reverse(),
            "jtYQeHxeTSapn2kG0de_D8LOqzVZ2RNiAmIAFQU",
            [3, 1, 4, 2, 0],
        ),
        ("tuple", lambda t: t.select(level=1), "4Iczzgzi4WqN8FA97HaWXLd3yuYarbKoFQEVAQ", [3, 5]),
        (
            "tuple",
            lambda t: t.select(t.c.level >= 0, t.c.level < 5),
            "BsJzk711PPO5BY9rGnYBLk6BtO-tM-ZWFBQ",
            [2, 4, 1, 3, 5],
        ),
        ("text", lambda t: t.select(plan=Plan.PRO), "XteuKtwtr8V1vH5iwHehMW-8yRp13rm0cHJvX3hfMA", [1, 2, 3, 4, 5]),
    ],
)
def test_a_cursor_of_table_page_gives_the_following_rows_or_a_clear_error(db, keys, query, cursor, following):
    if keys == "text":
        table = Table("textaccount", Account, key="id", index=[("plan", "note")], keys="text")
    else:
        table = Table("account", Account, key="id", index=["score", "level", Index("tags", each="tags")], shards=2)
    put_unstored(db, table, *[Account(n, Plan.PRO, n // 2, ["a", "b"][: n % 2 + 1], "x", NOON) for n in range(6)])
    try:
        page = query(table).allow_scan().allow_sort().limit(9).page(db, cursor)
    except CursorError as error:
        outcome = str(error)
    else:
        outcome = [row.id for row in page.rows]
    assert outcome == following or "Table.page of an earlier release: start again without a cursor" in outcome
