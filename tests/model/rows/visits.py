"""A table of visits, for the tests of upserts and of updates of many rows."""

import dataclasses
import datetime

from pytikv.model import Table

PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)


@dataclasses.dataclass
class Visit:
    id: int | None
    path: str | None
    n: int = 1
    note: str = ""
    code: int | None = None
    until: datetime.datetime | None = None
    revision: int = 0
    at: datetime.datetime | None = None


def visits_table(prefix, **options):
    options = {"unique": ["path", "code"], "index": ["n"], **options}
    return Table("visit", Visit, key="id", prefix=prefix, **options)
