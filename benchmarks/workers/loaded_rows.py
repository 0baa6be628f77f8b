"""Cases that load N rows of 400 bytes, with an expiry and two more indexes. They also run with older versions."""

import dataclasses
import datetime
import functools
import random
import sys
import uuid
from pathlib import Path

import loop

import pytikv
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export

_START = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)


@dataclasses.dataclass
class Member:
    """A row of about 400 bytes."""

    id: int
    email: str
    city: str
    balance: int
    until: datetime.datetime
    note: str


def cases(url: str, folder: Path) -> dict[str, loop.Case]:
    """Connect, and return the cases. Each load fills a new table."""
    db = pytikv.TransactionClient.connect(url)

    @functools.cache
    def source(suffix: str, n: int) -> Path:
        path = folder / f"{uuid.uuid4().hex}.{suffix}"
        with pytikv.TransactionClient.connect("embedded://:memory:") as local:
            load(local, table := new_table(), members(n))
            export(local, table, path)
        return path

    def run(suffix: str, n: int) -> None:
        rows = source(suffix, n) if suffix else members(n)
        assert load(db, new_table(), rows).rows == n

    return {suffix or "records": functools.partial(run, suffix) for suffix in ("", "csv", "jsonl", "parquet")}


def new_table() -> Table[Member]:
    """Return a table with a new name."""
    name = f"member_{uuid.uuid4().hex[:6]}"
    return Table(name, Member, key="id", unique=["email"], index=["city"], expires="until")


@functools.cache
def members(n: int) -> list[Member]:
    """Return the same `n` records in every process."""
    rng = random.Random(1)
    return [
        Member(
            number,
            f"member{number}@example.org",
            f"city {rng.randrange(1000)}",
            rng.randrange(10**6),
            _START + datetime.timedelta(seconds=rng.randrange(10**8)),
            rng.randbytes(130).hex(),
        )
        for number in range(n)
    ]


if __name__ == "__main__":
    loop.serve(cases(sys.argv[1], Path(sys.argv[2])))
