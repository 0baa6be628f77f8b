"""Rows that store no value for a field get the right index entries."""

import dataclasses

import msgspec
import pytest

from pytikv.model import Index, Migrations, Table


@dataclasses.dataclass
class OldUser:
    id: int


@dataclasses.dataclass
class User:
    id: int
    level: int = 1


class Ticket(msgspec.Struct):
    id: int
    queue: str
    owner: int | msgspec.UnsetType | None = msgspec.UNSET


# A step of one row is pessimistic. Conflicts make steps that small too.
@pytest.mark.parametrize("batch", [1, 2])
def test_a_build_indexes_the_rows_that_lack_the_field(db, batch):
    Table("user", OldUser, key="id").put_many(db, [OldUser(1), OldUser(2), OldUser(3)])
    users = Table("user", User, key="id", index="level")

    users.build_index(db, "level", batch=batch)

    assert users.select(users.c.level == 1).values("id").all(db) == [1, 2, 3]
    assert users.check(db).is_sound


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_covering_index_of_a_managed_table_tells_unset_from_none(db, tmp_path, codec):
    tickets = Table("ticket", Ticket, key="id", index=[Index("queue", covering=["owner"])], codec=codec)
    migrations = Migrations(tmp_path)
    migrations.make([tickets], "initial")
    migrations.apply(db)

    tickets.put_many(db, [Ticket(1, "a"), Ticket(2, "a", None), Ticket(3, "a", 7), Ticket(4, "a", 7)])
    tickets.update(db, 4, owner=msgspec.UNSET)

    owners = tickets.select(tickets.c.queue == "a").values("owner").all(db)
    assert owners == [msgspec.UNSET, None, 7, msgspec.UNSET]
    assert tickets.check(db).is_sound


def test_a_field_may_be_unset_although_another_class_indexes_it(db, tmp_path):
    partial = msgspec.defstruct("Partial", [("id", int), ("level", int | msgspec.UnsetType, msgspec.UNSET)])
    whole = msgspec.defstruct("Whole", [("id", int), ("level", int)])
    writer, reader = Table("user", partial, key="id"), Table("user", whole, key="id", index="level")
    migrations = Migrations(tmp_path)
    migrations.make([writer, reader], "initial")
    migrations.apply(db)

    writer.put_many(db, [partial(1), partial(2, 5)])

    assert reader.select(reader.c.level >= 0).all(db) == [whole(2, 5)]
