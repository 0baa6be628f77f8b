"""The mistakes that a change of a table invites, and what a client makes of each."""

import dataclasses
import datetime
import enum
import uuid
from dataclasses import dataclass

import pydantic
import pytest

from pytikv import InvalidArgument
from pytikv.model import Index, SchemaError, Table, Upgrade, accept, apply
from tests.model.inferred.changed_tables import assert_refused, db, record, running, table

__all__ = ["db"]

TIME = (datetime.datetime | None, None)


def assert_upgrade_refused(db, function, **fields):
    lazy = table(**fields, options={"version": 2, "upgrade": {1: function}})
    for call in (lambda: lazy.get(db, 1), lambda: lazy.delete(db, 1), lambda: apply(db, [lazy])):
        with pytest.raises(SchemaError, match=r"declares upgrade=.*add a field and backfill it"):
            call()


def clamping(limit, **options):
    @dataclass
    class Row:
        id: int
        kw: int = 0
        beat: int = 0

        def __post_init__(self):
            self.kw = min(self.kw, 150)

    return table(Row, options=options) if limit else table(kw=(int, 0), beat=(int, 0), options=options)


# --- the right result -------------------------------------------------------------------------------------------------


def test_a_put_of_the_old_release_keeps_a_new_field_also_with_a_revision(db):
    fields = {"rev": (int, 0), "options": {"revision": "rev"}}
    old, new = running(db, table(**fields)), table(age=(int, 0), **fields)
    new.update(db, 1, age=30)
    old.put(db, old.get(db, 1))
    assert new.get(db, 1) == new.cls(1, age=30, rev=3)


def test_a_put_of_the_new_release_keeps_a_removed_field(db):
    old = running(db, table(age=(int, 0)), age=30)
    running(db, table())
    assert old.get(db, 1).age == 30


def test_migrate_after_apply_deletes_a_removed_field_and_refuses_to_convert(db):
    old, new = running(db, table(age=(int, 0), options={"version": 1}), age=30), table(options={"version": 2})
    apply(db, [new])
    with pytest.raises(InvalidArgument, match="convert can miss rows"):
        new.migrate(db, convert=lambda row: row)
    new.migrate(db)
    assert old.get(db, 1).age == 0


# --- a clear error ----------------------------------------------------------------------------------------------------


def test_a_new_field_with_a_computed_default_is_refused(db):
    running(db, table())
    assert_refused(db, table(token=(uuid.UUID, dataclasses.field(default_factory=uuid.uuid4))), "t.token", "each read")


@pytest.mark.long
def test_a_forgotten_rename_an_alias_and_a_late_rename_are_refused(db):
    class Aliased(pydantic.BaseModel):
        id: int
        email: str = pydantic.Field("", alias="mail")

    running(db, table(mail=(str, "")), mail="ann@example.com")
    forgotten = table(email=(str, ""))
    assert_refused(db, forgotten, "t.email", "declare renamed=")
    assert_refused(db, table(Aliased), "t.email", "declare renamed=")

    accept(db, [forgotten], ["t.email"])
    forgotten.update(db, 1, email="ann@example.org")
    assert_refused(db, table(email=(str, ""), options={"renamed": {"mail": "email"}}), "t.email", "gets its values")


def test_a_changed_default_is_refused_also_by_apply(db):
    running(db, table())
    apply(db, [table(plan=(str, "free"))])
    new = table(plan=(str, "trial"))
    with pytest.raises(SchemaError, match="left as it is"):
        apply(db, [new])
    assert_refused(db, new, "t.plan", "changes the rows that lack the field")


def test_a_reused_name_is_refused(db):
    running(db, table(score=(int, 0)), score=7)
    apply(db, [table()])
    assert_refused(db, table(score=(int, 100)), "t.score", "use another name")


def test_shifted_members_are_refused_although_apply_has_never_run(db):
    before, after = enum.Enum("Kind", "AC DC"), enum.Enum("Kind", "AC HPC DC")
    running(db, table())
    running(db, table(kind=(before, before.AC)), kind=before.DC)
    assert_refused(db, table(kind=(after, after.AC)), "t.kind", "was DC and is now HPC")


def test_a_lazy_conversion_into_a_new_field_is_refused(db):
    running(db, table(kw=int, options={"version": 1}), kw=1)
    upgrade = Upgrade(lambda row: row | {"watts": row["kw"] * 1000}, changes=["watts"])
    assert_upgrade_refused(db, upgrade, kw=int, watts=(int, 0))


def test_converting_and_removing_a_field_in_one_release_is_refused(db):
    running(db, table(kw=(int, 0), options={"version": 1}), kw=1)
    assert_upgrade_refused(db, lambda row: row | {"watts": row["kw"] * 1000}, watts=(int, 0))
    assert_refused(db, table(watts=(int, 0), options={"version": 1}), "t.watts", "which is gone")


def test_a_lazy_conversion_of_elements_is_refused(db):
    line, later = record(kw=int), record(kw=int, watts=(int, 0))
    running(db, table(lines=list[line], options={"version": 1}), lines=[line(1)])

    def upgrade(row):
        return row | {"lines": [one | {"watts": one["kw"] * 1000} for one in row["lines"]]}

    assert_upgrade_refused(db, upgrade, lines=list[later])


def test_a_conversion_in_place_is_refused(db):
    old = running(db, table(power=int, options={"version": 1}), power=1)
    assert_upgrade_refused(db, lambda row: row | {"power": row["power"] * 1000}, power=int)
    assert old.get(db, 1).power == 1


def test_a_conversion_gets_the_values_of_the_class_and_never_those_of_the_codec(db):
    kind = enum.Enum("Kind", {"AC": "ac", "DC": "dc"})
    running(db, table(kind=kind, options={"version": 1}), kind=kind.DC)
    assert_upgrade_refused(db, lambda row: row | {"fast": row["kind"] == kind.DC}, kind=kind, fast=(bool, False))
    new = table(kind=kind, fast=(bool, False), options={"version": 1})
    new.select().allow_scan().backfill(db, lambda row: {"fast": row.kind == kind.DC})
    assert new.get(db, 1).fast


def test_a_corrected_conversion_reaches_the_converted_rows(db):
    running(db, table(kw=int, options={"version": 1}), kw=1)
    assert_upgrade_refused(db, lambda row: row | {"watts": row["kw"] * 100}, kw=int, watts=(int, 0))
    new = table(kw=int, watts=(int, 0), options={"version": 1})
    for factor in (100, 1000):
        new.select().allow_scan().backfill(db, lambda row, factor=factor: {"watts": row.kw * factor})
    assert new.get(db, 1).watts == 1000


def test_a_converting_migration_is_refused(db):
    running(db, table(power=int, options={"version": 1}), power=1)
    new = table(power=int, options={"version": 2})
    with pytest.raises(InvalidArgument, match="convert can miss rows"):
        new.migrate(db, convert=lambda row: new.cls(row.id, row.power * 1000))
    assert new.get(db, 1).power == 1


def test_an_unbuilt_unique_index_takes_no_duplicate(db):
    running(db, table(mail=str), mail="ann@example.com")
    new = table(mail=str, options={"unique": ["mail"]})
    with pytest.raises(SchemaError, match="not built"):
        new.put(db, new.cls(2, "ann@example.com"))


def test_a_new_validator_of_an_indexed_field_is_refused(db):
    class User(pydantic.BaseModel):
        id: int
        mail: str

    class Lowering(User):
        @pydantic.field_validator("mail")
        @classmethod
        def lower(cls, mail):
            return mail.lower()

    running(db, table(User, options={"unique": ["mail"]}), mail="Ann@example.com")
    assert_refused(db, table(Lowering, options={"unique": ["mail"]}), "t.mail")


def test_a_changed_condition_of_an_index_is_refused(db):
    def release(where):
        return table(age=int, options={"index": [Index("age", name="adults", where=where)]})

    running(db, release(lambda row: row.age >= 21), age=19)
    assert_refused(db, release(lambda row: row.age >= 18), "t.adults", "condition or property has changed")


def test_a_row_that_a_new_post_init_changes_is_refused(db):
    running(db, clamping(limit=False), kw=350)
    with pytest.raises(SchemaError, match=r"has 350 in kw, which is read as 150.*pytikv table accept t "):
        clamping(limit=True).get(db, 1)


def test_a_looser_validator_is_refused_while_the_old_release_could_store_its_own_result(db):
    running(db, clamping(limit=True, index=["kw"]), kw=100)
    assert_refused(db, clamping(limit=False, index=["kw"]), "t", "__post_init__")


def test_a_new_revision_is_refused(db):
    running(db, table())
    assert_refused(db, table(rev=(int, 0), options={"revision": "rev"}), "t.rev", "does not raise")


def test_a_new_release_without_expiry_is_refused_and_no_put_removes_the_time(db):
    soon = datetime.datetime(2999, 1, 1, tzinfo=datetime.UTC)
    old, expiring = running(db, table()), running(db, table(until=TIME, options={"expires": "until"}), until=soon)
    assert_refused(db, table(until=TIME), "t.until", "visible again")
    running(db, old)
    assert expiring.get(db, 1).until == soon


# --- what stays -------------------------------------------------------------------------------------------------------


def test_the_release_before_expiry_still_sees_expired_rows(db):
    old = running(db, table())
    running(
        db, table(until=TIME, options={"expires": "until"}), until=datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
    )
    assert old.get(db, 1) is not None


def test_a_replaced_nested_record_still_inherits_unknown_fields(db):
    card, later = record(number=str), record(number=str, verified=(bool, False))
    old, new = table(card=card), running(db, table(card=later), card=later("1", verified=True))
    old.update(db, 1, card=card("2"))
    assert new.get(db, 1).card == later("2", verified=True)


def test_an_element_with_another_first_field_still_loses_unknown_fields(db):
    line, later = record(sku=str), record(sku=str, note=(str, ""))
    old, new = table(lines=list[line]), running(db, table(lines=list[later]), lines=[later("a", "gift")])
    old.update(db, 1, lines=[line("b")])
    assert new.get(db, 1).lines == [later("b")]


def test_another_name_is_still_an_empty_table(db):
    one = running(db, table())
    assert Table("tt", one.cls, key="id").get(db, 1) is None
