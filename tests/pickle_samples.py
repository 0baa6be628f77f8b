"""What a program may pickle. This file uses only names of 0.2.0, so that a release can run it."""

import dataclasses

import pytikv
from pytikv.model import Desc, Index, Not, Prefix, RowExists, Table, apply, plan
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.regions import regions


@dataclasses.dataclass
class User:
    id: int
    age: int
    name: str


USERS = [User(1, 30, "Ada"), User(2, 40, "Bob"), User(3, 50, "Cy")]


def results(db, users, file):
    """Fill an empty table, and return the results of calls by name."""
    made = {"load": load(db, users, USERS)}
    by_name = Table("user", User, key="id", index=["age", "name"])
    made |= {"plan": plan(db, [by_name]), "apply": apply(db, [by_name])}
    made |= {
        "check": by_name.check(db),
        "explain": users.explain(db, age=30),
        "export": export(db, users, file),
        "index_states": users.index_states(db),
        "page": users.page(db, limit=2),
        "parts": regions(db, users),
        "update_where": by_name.update_where(db, {"name": "Di"}, age=99),
    }
    try:
        users.insert(db, USERS[0])
    except RowExists as error:
        made["error"] = error
    return made


def arguments(db, users):
    """Return declarations and conditions by name."""
    return {
        "table": users,
        "reflected": Table.reflect(db, "user"),
        "column": users.c.age,
        "condition": (users.c.age > 30) & ((users.c.id == 1) | ~users.c.name.startswith("B")),
        "keywords": {"age": 40, "id": Not(1), "name": Prefix("B")},
        "index": Index(Desc("age")),
        "policy": pytikv.RetryPolicy(),
    }
