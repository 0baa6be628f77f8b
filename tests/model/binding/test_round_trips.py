"""A call on a table with migrations waits for as many round trips as the same call without them."""

import pytest

from pytikv.model import Ref, Sequence, Table
from pytikv.model.migrations import AddCheck, RenameField, c
from tests.model.binding.stores import change, create, dataclass
from tests.support.round_trips import simulate, trips_of

Team = dataclass("Team", id=int)
SHOWN = {"id": (int | None, None), "email": str, "team": (int, 1)}
Whole, Narrow = dataclass("User", **SHOWN, token=(str | None, None)), dataclass("User", **SHOWN)


async def trips(db, rt, way):
    prefix = way.encode()
    teams, ids = Table("team", Team, key="id", prefix=prefix), Sequence(way)
    rules = {"unique": ["email", "token"], "index": ["team"], "refs": {"team": Ref(teams, "cascade")}}
    whole = users = Table("user", Whole, key="id", prefix=prefix, ids=ids, **rules)
    if way != "unmanaged":
        await create(db, teams, whole)
        await change(db, whole, RenameField("user", "email", "mail"), AddCheck("user", "team", c.team > 0))
    if way == "narrow":
        users = Table("user", Narrow, key="id", prefix=prefix, ids=ids, unique=["email"])

    async def batch(n):
        async with db.batch() as writer:
            await writer.put(users, users.cls(id=n + 1, email=f"b{n}"))

    calls = {
        "put without indexes": lambda n: teams.put_many(db, [Team(id=1), Team(id=n)]),
        "insert": lambda n: users.insert(db, users.cls(email=f"i{n}")),
        "put": lambda n: users.put(db, users.cls(id=n, email=f"p{n}")),
        "put with locks": lambda n: db.run(users.put, users.cls(id=n, email=f"l{n}"), pessimistic=True),
        "upsert": lambda n: users.upsert(db, users.cls(id=n, email=f"s{n}")),
        "update": lambda n: users.update(db, n, email=f"u{n}", team=n),
        "batch": batch,
        "get": lambda n: users.get(db, n),
        "by": lambda n: users.by(db, email=f"u{n}"),
        "delete": lambda n: users.delete(db, n + 1),
        "cascade": lambda n: teams.delete(db, n),
    }
    # The first calls read the catalog and the schema.
    for call in calls.values():
        await call(1000)
    return {name: await trips_of(rt, call(2000)) for name, call in calls.items()}


@pytest.mark.long
def test_a_managed_call_takes_no_further_round_trip():
    async def work(db, rt):
        return [await trips(db, rt, way) for way in ("unmanaged", "whole", "narrow")]

    unmanaged, whole, narrow = simulate(work)
    assert whole == narrow
    assert [name for name, count in whole.items() if count > unmanaged[name]] == []
