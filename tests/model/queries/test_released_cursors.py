"""Browsers may hold cursors during an upgrade. Commit 0f4b2f3a wrote these, with the rows that follow them."""

import dataclasses
import datetime
import enum

import pytest

from pytikv.model import Desc, Index, Not, Prefix, Table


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
    def level(self):
        return self.id % 2


NOON = datetime.datetime(2026, 1, 1, 12, tzinfo=datetime.timezone(datetime.timedelta(hours=1)))


@pytest.mark.long(after=2, on_tikv=True)
@pytest.mark.parametrize(
    ("keys", "query", "cursor", "following"),
    [
        (
            "tuple",
            {"score": [0, 1, 2], "order_by": Desc("id")},
            "p2000ecgDCheNbZ1mvwOk0oCm-YPeneJIcAAAAAAAAAAFQU",
            [4, 3, 2, 1, 0],
        ),
        (
            "tuple",
            {"id": (0, 9), "score": (1, None), "plan": [Plan.PRO], "tags": Not("c")},
            "bVvTqmNFfknqx6kkZOLdLRhhHMQxbwqVFQI",
            [3, 4, 5],
        ),
        (
            "tuple",
            {"score": (None, 2), "seen": NOON, "note": Not({None, "y"})},
            "UWzZo9qitqogNrgGCk_oo5A1aripMr-cIYAAAAAAAAAAFA",
            [1, 2, 3],
        ),
        ("tuple", {"tags": Prefix(""), "reverse": True}, "jtYQeHxeTSapn2kG0de_D8LOqzVZ2RNiAmIAFQU", [3, 1, 4, 2, 0]),
        ("tuple", {"level": 1}, "4Iczzgzi4WqN8FA97HaWXLd3yuYarbKoFQEVAQ", [3, 5]),
        ("tuple", {"level": (0, 5)}, "BsJzk711PPO5BY9rGnYBLk6BtO-tM-ZWFBQ", [2, 4, 1, 3, 5]),
        ("text", {"plan": Plan.PRO}, "XteuKtwtr8V1vH5iwHehMW-8yRp13rm0cHJvX3hfMA", [1, 2, 3, 4, 5]),
    ],
)
@pytest.mark.filterwarnings("ignore:.*without a return type")
def test_a_released_cursor_continues_its_query(db, keys, query, cursor, following):
    if keys == "text":
        table = Table("textaccount", Account, key="id", index=[("plan", "note")], keys="text")
    else:
        table = Table("account", Account, key="id", index=["score", "level", Index("tags", each="tags")], shards=2)
    table.put_many(db, [Account(n, Plan.PRO, n // 2, ["a", "b"][: n % 2 + 1], "x", NOON) for n in range(6)])
    page = table.page(db, limit=1, cursor=cursor, **query)
    rest = table.page(db, limit=9, cursor=page.cursor, **query)
    assert [row.id for row in page.rows + rest.rows] == following
