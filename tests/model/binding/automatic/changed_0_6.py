"""The tables of `changed_0_6.json`. Each had several classes under pytikv 0.6.0, without a `table apply` between them.

That version printed the sample with `python -m tests.model.binding.automatic.changed_0_6`. Do not renew it.
"""

import dataclasses
import datetime
import enum
import json
import uuid
from typing import Annotated

import msgspec

import pytikv
from pytikv.model import Sequence, Table
from tests.model.binding.automatic.tables import pairs, record, table

NUMBER = (int, 0)
TIME = (datetime.datetime | None, None)
DAY = datetime.date(2020, 1, 2)


def made_by(hint, factory):
    return hint, dataclasses.field(default_factory=factory)


def homes(**fields):
    home = record("Home", floor=NUMBER, **fields)
    return table("nested", count=NUMBER, home=made_by(home, home))


def staff(*roles, name="Member"):
    role = enum.IntEnum("Role", roles)
    member = record(name, role=(role, role.guest))
    return table("staff", members=made_by(list[member], lambda: [member()]))


def plans(default):
    return table("plans", plan=(str, default))


def generated():
    cls = record(id=(int | None, None), stars=(Annotated[float, msgspec.Meta(ge=0.5, multiple_of=0.5)], 1.0))
    return Table("ids", cls, key="id", ids=Sequence("ids"))


# The classes of each table wrote in turn, the first the row with the id 1, and so on.
RELEASES = {
    "type": lambda: (table("type", day=(str, str(DAY))), table("type", day=(datetime.date, DAY))),
    "narrower": lambda: (table("narrower", count=(int | None, 0)), table("narrower", count=NUMBER)),
    "wider": lambda: (table("wider", count=NUMBER), table("wider", count=(int | None, 0))),
    "expiry": lambda: (table("expiry", until=TIME), table("expiry", until=TIME, options={"expires": "until"})),
    "list": lambda: (table("list", count=NUMBER), table("list", count=NUMBER, tags=made_by(list[str], lambda: ["a"]))),
    "token": lambda: (table("token", count=NUMBER), table("token", count=NUMBER, token=made_by(uuid.UUID, uuid.uuid4))),
    "nested": lambda: (homes(), homes(keys=made_by(list[str], lambda: ["a"]))),
    "staff": lambda: (staff("guest", "editor"), staff("guest", "editor", "admin")),
    "revision": lambda: (table("rev", rev=NUMBER), table("rev", rev=NUMBER, options={"revision": "rev"})),
    "defaults": lambda: (table("plans"), plans("free"), plans("pro")),
    "ids": lambda: (generated(), generated()),
    "no field": lambda: (table("no-field", count=NUMBER, fax=(str, "1")), table("no-field", count=NUMBER)),
    "no revision": lambda: (table("no-rev", rev=NUMBER, options={"revision": "rev"}), table("no-rev", rev=NUMBER)),
    "no expiry": lambda: (table("no-end", until=TIME, options={"expires": "until"}), table("no-end", until=TIME)),
}

if __name__ == "__main__":
    with pytikv.TransactionClient.connect("embedded://:memory:", strict=False) as client:
        for declare in RELEASES.values():
            for key, one in enumerate(declare(), 1):
                one.put(client, one.cls(key))
        print(json.dumps({key.hex(): value.hex() for key, value in pairs(client).items()}, indent=1))
