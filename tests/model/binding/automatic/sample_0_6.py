"""The tables of `sample_0_6.json`, each in a state in which pytikv 0.6.0 can leave a table without migrations.

That version printed the sample with `python -m tests.model.binding.automatic.sample_0_6`. Do not renew it.
"""

import contextlib
import dataclasses
import json

import pytikv
from pytikv.model import Ref, Table
from tests.model.binding.automatic.tables import pairs, table
from tests.support.messages import message

IDS = range(6)
TEXT, NUMBER = (str, ""), (int, 0)
Message = message("int64 id = 1; string name = 2; int64 cents = 3; bytes photo = 4")


@dataclasses.dataclass
class Mail:
    id: int
    email: str

    @property
    def lower(self) -> str:
        return self.email.lower()


def to_cents(row):
    return {name: value for name, value in row.items() if name != "price"} | {"cents": row["price"] * 100}


def message_to_cents(row):
    row.cents *= 100
    return row


def text_keys():
    return table("text", name=TEXT, options={"keys": "text", "unique": ["name"]})


def grouped():
    return table("grouped", name=TEXT, photo=(bytes, b""), options={"groups": {"photo": ["photo"]}})


def renamed(**options):
    return table("renamed", email=TEXT, options=options)


def half_built(**options):
    return table("half", name=TEXT, options=options)


def upgraded(name="upgraded", **options):
    options = {"index": ["cents"], "groups": {"photo": ["photo"]}, "version": 1, **options}
    return table(name, cents=NUMBER, photo=(bytes, b""), options=options)


def messages(name, **options):
    return Table(name, Message, key="id", index=["cents"], groups={"photo": ["photo"]}, **options)


def converted(name, **options):
    return table(name, cents=NUMBER, options={"index": ["cents"], **options})


def coded(*indexes):
    return Table("coded", Mail, key="id", index=indexes)


def family(on_delete="cascade"):
    parents = table("parent")
    options = {"index": ["parent"], "refs": {"parent": Ref(parents, on_delete)}}
    return parents, table("child", parent=int, options=options)


def fill(db, one, values):
    one.put_many(db, [one.cls(id=key, **values(key)) for key in IDS])


def interrupt(job, *args, **options):
    def stop(progress):
        if progress.rows >= 2:
            raise InterruptedError

    with contextlib.suppress(InterruptedError):
        job(*args, batch=2, on_progress=stop, **options)


def write(db):
    fill(db, text_keys(), lambda key: {"name": f"n{key}"})
    fill(db, grouped(), lambda key: {"name": f"n{key}", "photo": b"p"})
    fill(db, table("renamed", mail=TEXT), lambda key: {"mail": f"n{key}"})
    renamed(renamed={"mail": "email"}).update(db, 0, email="n0")
    fill(db, half_built(), lambda key: {"name": f"n{key}"})
    interrupt(half_built(unique=["name"]).build_index, db, "name")
    fill(db, coded("lower"), lambda key: {"email": f"N{key}"})
    fill(db, table("default"), lambda key: {})
    table("default", tier=(str, "free")).update(db, 0, tier="free")
    parents, children = family()
    fill(db, parents, lambda key: {})
    fill(db, children, lambda key: {"parent": key % 2})

    old = table(
        "upgraded",
        price=int,
        cents=NUMBER,
        photo=(bytes, b""),
        options={"index": ["cents"], "groups": {"photo": ["photo"]}},
    )
    fill(db, old, lambda key: {"price": key, "photo": b"p"})
    new = upgraded(upgrade={0: to_cents})
    new.put(db, new.cls(0, 0, b"p"))
    new.put(db, new.cls(1, 100, b"p"))
    from pytikv.model import apply

    with contextlib.suppress(InterruptedError):
        apply(db, [new], batch=1, on_progress=stop_migration)

    fill(db, messages("message"), lambda key: {"name": f"n{key}", "cents": key, "photo": b"p"})
    fill(db, messages("old-message"), lambda key: {"name": f"n{key}", "cents": key, "photo": b"p"})
    with contextlib.suppress(InterruptedError):
        apply(
            db, [messages("old-message", version=1, upgrade={0: message_to_cents})], batch=1, on_progress=stop_migration
        )

    for name, keys in (("converted", "tuple"), ("converted-text", "text")):
        fill(db, converted(name, keys=keys), lambda key: {"cents": key})
        new = converted(name, keys=keys, version=1)
        interrupt(new.migrate, db, convert=lambda row: dataclasses.replace(row, cents=row.cents * 100))


def stop_migration(step, progress):
    if step.action == "migrate" and progress.rows >= 3:
        raise InterruptedError


if __name__ == "__main__":
    with pytikv.TransactionClient.connect("embedded://:memory:", strict=False) as client:
        write(client)
        print(json.dumps({key.hex(): value.hex() for key, value in pairs(client).items()}, indent=1))
