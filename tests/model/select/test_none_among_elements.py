"""With text keys, an element that is None has no index entry, so a search for it cannot use the index."""

import dataclasses

import pytest

from pytikv.model import Index, RowError, Table


@dataclasses.dataclass
class Shift:
    id: int
    staff: list[str | None]


SHIFTS = Table("shift", Shift, key="id", keys="text", index=[Index("staff", each="staff")])
NONE, KIM = SHIFTS.c.staff.contains(None), SHIFTS.c.staff.contains("kim")


@pytest.fixture(autouse=True)
def rows(db):
    SHIFTS.put_many(db, [Shift(1, ["kim", None]), Shift(2, ["kim"]), Shift(3, [None]), Shift(4, [])])


@pytest.mark.parametrize(
    ("condition", "ids"), [(NONE, [1, 3]), (NONE | KIM, [1, 2, 3]), (NONE & KIM, [1]), (KIM & NONE, [1])]
)
def test_a_scan_finds_the_rows(db, condition, ids):
    assert sorted(SHIFTS.select(condition).allow_scan().values("id").all(db)) == ids


def test_only_the_search_for_none_needs_a_scan(db):
    assert SHIFTS.select(KIM).count(db) == 2
    assert SHIFTS.select(KIM, NONE).count(db) == 1
    with pytest.raises(RowError, match="allow_scan"):
        SHIFTS.select(NONE).count(db)
