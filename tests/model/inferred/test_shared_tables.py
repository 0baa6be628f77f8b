"""A verdict depends on what the rows can contain, and no program with fewer fields stops another one."""

import asyncio
import dataclasses
import datetime
import enum
import uuid
from decimal import Decimal

import pytest

import pytikv
from pytikv.backup import backup, restore
from pytikv.model import Index, Ref, RowError, SchemaError, StaleRow, Table, UniqueViolation, accept, apply, plan
from pytikv.model.bulk import load
from pytikv.model.catalog import leases
from pytikv.model.storage import registry
from tests.model.inferred.changed_tables import aged, assert_refused, db, record, restart, running, table
from tests.support.cases import each_pair, each_value
from tests.support.table_parts import catalog_key_of
from tests.support.waivers import ignores_waivers

__all__ = ["db"]

Kind = enum.Enum("Kind", {"AC": "ac", "DC": "dc"})
NOON = datetime.datetime(2026, 1, 1, 12, tzinfo=datetime.UTC)


def refused(db, one):
    return sorted({step.name for step in plan(db, [one]) if step.is_refused})


def in_another_program(**fields):
    """Like `table`, also if an existing table has other groups."""
    registry._registered.clear()
    return table(**fields)


def assert_sound(db, one):
    assert {status.state for status in one.index_report(db).values()} == {"ready"}
    assert one.check(db).problems == []


# --- defaults and types -----------------------------------------------------------------------------------------------


def test_a_default_may_change_as_long_as_every_row_has_the_field(db):
    running(db, table(quota=(int, 3), name=(str, "")))
    script = table(name=(str, ""))
    script.update(db, 1, name="ann")
    script.put(db, script.cls(1, "bob"))
    assert table(quota=(int, 5), name=(str, "")).get(db, 1).quota == 3

    script.put(db, script.cls(2))
    assert_refused(db, table(quota=(int, 7), name=(str, "")), "t.quota", "lack the field")


@pytest.mark.long(after=1)
@pytest.mark.parametrize("options", [{}, {"keys": "text"}, {"groups": {"extra": ["quota"]}}], ids=str)
def test_a_migration_stores_the_defaults_so_that_they_may_change(db, options):
    running(db, table(options={name: one for name, one in options.items() if name == "keys"}))
    old, new = (table(quota=(int, quota), options=options) for quota in (3, 5))
    apply(db, [old])
    assert refused(db, new) == ["quota"]
    assert [old.migrate(db).changed for _ in range(2)] == [1, 0]
    assert refused(db, new) == []
    assert new.get(db, 1).quota == 3


@pytest.mark.long
def test_the_default_in_a_nested_record_follows_the_same_rule(db):
    def release(**fields):
        line = record("Line", sku=str, **fields)
        return line, table(lines=list[line])

    line, first = release(unit=(str, "kg"))
    running(db, first, lines=[line("a")])
    assert refused(db, release(unit=(str, "g"))[1]) == []
    bare, script = release()
    script.update(db, 1, lines=[bare("a"), bare("b")])
    assert refused(db, release(unit=(str, "g"))[1]) == ["lines.unit"]
    first.migrate(db)
    assert [one.unit for one in release(unit=(str, "g"))[1].get(db, 1).lines] == ["kg", "kg"]


def test_a_row_that_is_added_during_a_migration_withdraws_its_proof(tmp_path):
    with (
        pytikv.TransactionClient.connect(f"embedded://{tmp_path}") as db,
        pytikv.TransactionClient.connect(f"embedded://{tmp_path}") as other,
    ):
        script = running(other, table())
        script.put(other, script.cls(2))
        apply(db, [one := table(quota=(int, 3))])
        one.migrate(db, batch=1, on_progress=lambda progress: script.put(other, script.cls(-progress.rows)))
        assert refused(db, table(quota=(int, 5))) == ["quota"]


def test_a_transaction_that_adds_such_a_row_does_not_outlast_a_migration(db):
    script = running(db, table())
    apply(db, [one := table(quota=(int, 3))])
    txn = db.begin()
    script.put(txn, script.cls(2))
    one.migrate(db)
    with pytest.raises(pytikv.TransactionAborted, match="a migration of table 't' began"):
        txn.commit()


def test_a_row_that_does_not_fit_leaves_a_migration_without_its_proof(db):
    running(db, table(age=int), age=1)
    apply(db, [one := table(age=int, quota=(int, 3))])
    running(db, table(age=int | None), age=None)
    one.migrate(db)
    assert "quota" in [step.name for step in plan(db, [table(age=int | None, quota=(int, 5))]) if step.is_refused]


def test_none_may_go_unless_an_index_would_pass_over_its_rows(db):
    def release(hint, **options):
        return Table("t", record(id=hint, age=hint), key="id", **options)

    running(db, release(int | None, index=["age"]), age=None)
    narrow_key = Table("t", record(id=int, age=int | None), key="id", index=["age"])
    assert [step.action for step in plan(db, [narrow_key])] == ["describe"]
    assert narrow_key.get(db, 1).id == 1
    with pytest.raises(SchemaError, match="rows with None cannot be read"):
        release(int, index=["age"]).get(db, 1)
    with pytest.raises(RowError):
        release(int).get(db, 1)


# --- who wrote last ---------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("applies", [True, False])
def test_a_script_is_never_the_class_to_compare_with(db, applies):
    running(db, table(name=(str, "")))
    service = running(db, table(name=(str, ""), mail=(str, "")))
    if applies:
        apply(db, [service])
    table(name=(str, "")).update(db, 1, name="ann")
    running(db, table(name=str), name="bob")
    assert_refused(db, table(name=(str, ""), email=(str, "")), "t.email", "declare renamed=")
    running(db, table(name=(str, ""), mail=(str, ""), language=(str, "en")))


def test_a_script_without_the_default_hides_no_change_of_it(db):
    aged(db, table(tier=(str, "free")))
    running(db, table(tier=str), tier="gold")
    assert_refused(db, table(tier=(str, "trial")), "t.tier", "its default was 'free'")


@ignores_waivers
def test_a_waived_change_neither_stops_a_release_nor_lets_one_in(db):
    aged(db, table(tier=(str, "free")))
    running(db.with_options(strict=False), table(tier=(str, ""), score=(bytes, b"")))
    running(db, table(tier=(str, "free"), age=(int, 0)))
    assert refused(db, table(tier=(str, ""), age=(int, 0))) == ["tier"]
    assert refused(db, table(tier=(str, "free"), age=(int, 0), score=(float, 0))) == ["score"]


def services(db):
    """Return the fields of two services that have both applied a release, and then the next one."""
    profile, billing = {"nick": (str, "")}, {"credit": (int, 0)}
    for turn in range(2):
        for fields, hint in ((profile, str), (billing, int)):
            fields[f"{hint.__name__}{turn}"] = (hint, hint())
            assert refused(db, table(**fields)) == []
            apply(db, [running(db, table(**fields))])
    return profile, billing


def test_a_script_of_a_service_is_let_in_after_the_apply_of_another_one(db):
    running(db, table(name=(str, ""), credit=(int, 0)), credit=500)
    apply(db, [table(name=(str, ""))])
    assert table(credit=(int, 0)).get(db, 1).credit == 500
    assert refused(db, table(name=(str, ""), credit=(int, 0), age=(int, 0))) == ["credit"]


@pytest.mark.long
def test_a_migration_keeps_the_fields_of_another_service_even_if_that_is_idle(db, caplog):
    profile, billing = services(db)
    table(**billing).update(db, 1, credit=500)
    table(**profile).update(db, 1, nick="ann")
    apply(db, [following := table(**{name: one for name, one in profile.items() if name != "nick"})])
    assert following.migrate(db).changed == 1
    assert (table(**billing).get(db, 1).credit, table(**profile).get(db, 1).nick) == (500, "")
    assert "migrate keeps the fields 'credit'" in caplog.text


@pytest.mark.long(after=1)
@each_pair(
    pytest.mark.parametrize("applies", [True, False]),
    pytest.mark.parametrize("added", [{}, {"lang": (str, "en")}], ids=["same class", "next release"]),
    pytest.mark.parametrize("options", [{}, {"groups": {"extra": ["points"]}}], ids=["field", "group"]),
)
def test_a_migration_keeps_a_field_that_its_program_may_never_have_had(db, caplog, applies, added, options):
    running(db, table(name=(str, "")))
    nightly = running(db, in_another_program(name=(str, ""), points=(int, 0), options=options), points=50)
    if applies:
        apply(db, [nightly])
    following = in_another_program(name=(str, ""), **added)
    assert "has removed" not in str(plan(db, [following]))
    for _ in range(2):
        apply(db, [following])
        following.migrate(db)
    assert nightly.get(db, 1).points == 50
    assert "migrate keeps the fields 'points'" in caplog.text
    assert "migrate deletes" not in caplog.text


@pytest.mark.long
def test_plan_lists_the_fields_that_a_migration_deletes_and_the_migration_logs_them(db, caplog):
    running(db, table())
    home = record("Home", city=(str, ""), floor=(int, 0))
    old = in_another_program(
        home=(home | None, None), nick=(str, ""), bio=(str, ""), options={"groups": {"extra": ["bio"]}}
    )
    apply(db, [running(db, old, home=home("Oslo", 3), nick="ann", bio="long")])
    # Only a successor of that class can have `home`.
    new = in_another_program(home=(record("Place", city=(str, "")) | None, None))
    (step,) = plan(db, [new])
    assert "has removed 'bio', 'home.floor', 'nick'" in step.reason
    apply(db, [new])
    new.migrate(db)
    assert old.get(db, 1) == old.cls(1, home("Oslo"))
    for what in ("group 'extra'", "field 'Place.floor'", "field 'nick'"):
        assert caplog.text.count(f"migrate deletes the {what} of table 't'") == 1


@pytest.mark.long
def test_a_release_that_has_only_read_so_far_outlasts_the_apply_of_another_service(db):
    profile, billing = services(db)
    assert table(**profile, city=(str, "Oslo")).get(db, 1).city == "Oslo"
    apply(db, [table(**billing)])
    assert refused(db, table(**profile, city=(str, "Rome"))) == ["city"]
    assert refused(db, table(**profile, city=(str, "Oslo"), street=(str, ""))) == []
    assert refused(db, table(city=(str, "Oslo"))) == []


@pytest.mark.long
def test_apply_gives_no_right_to_stop_another_service(db):
    profile, billing = services(db)
    partial = {"index": [Index("credit", name="owing", where=lambda row: row.credit < 0)]}
    apply(db, [owing := table(**billing, options=partial)])
    apply(db, [other := table(**profile)])
    assert refused(db, other) == ["owing"]
    with pytest.raises(SchemaError, match="cannot maintain the index 'owing'"):
        running(db, other)
    assert_sound(db, owing)


@pytest.mark.long
def test_programs_whose_default_differs_at_each_start_leave_the_catalog_alone_after_a_while(db):
    programs = [table(started=(int, n)) for n in range(15)]
    seen = []
    for _ in range(3):
        for one in programs:
            running(db, one)
            seen.append(db.snapshot().get(catalog_key_of(one)))
    assert len(set(seen[15:])) == 1


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"codec": "msgpack", "compress": True}, {"keys": "text"}], ids=str)
@pytest.mark.parametrize("version", [0, 1])
def test_a_migration_deletes_a_field_only_if_nobody_has_written_it_since_apply(db, options, version):
    wide, narrow = record("Home", city=str, zip=(str, ""), floor=(int, 0)), record("Home", city=str)
    old = table(home=wide, nick=(str, ""), age=(int, 0), options=options)
    running(db, old, home=wide("Oslo", "0150", 3), nick="ann", age=30)
    other = table(home=record("Home", city=str, zip=(str, "")), age=(int, 0), options=options)
    new = table(home=narrow, options=options | {"version": version})
    other.get(db, 1)
    new.migrate(db)
    assert old.get(db, 1) == old.cls(1, wide("Oslo", "0150", 3), "ann", 30)

    apply(db, [new])
    other.update(db, 1, age=31)
    new.migrate(db)
    assert old.get(db, 1) == old.cls(1, wide("Oslo", "0150"), age=31)
    apply(db, [new])
    new.migrate(db)
    assert old.get(db, 1) == old.cls(1, wide("Oslo"))


@pytest.mark.long(on_tikv=True)
def test_a_program_on_a_server_is_noted_if_it_writes_right_after_apply(clean_tikv_server, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.2)

    def program():
        return pytikv.TransactionClient.connect(clean_tikv_server.url)

    with program() as one, program() as other:
        billing = running(one, table(credit=(int, 0)))
        apply(other, [table()])
        billing.update(one, 1, credit=700)
        table().migrate(other)
        assert billing.get(one, 1).credit == 700


@pytest.mark.long(after=1)
@pytest.mark.parametrize("applies", [True, False])
def test_the_old_name_of_a_finished_rename_gives_an_error_also_in_a_running_program(db, applies):
    old = running(db, table(mail=(str, "")), mail="ann@example.com")
    for version in (0, 1):
        apply(db, [both := table(email=(str, ""), options={"renamed": {"mail": "email"}, "version": version})])
    assert old.get(db, 1).mail == "ann@example.com"

    new = table(email=(str, ""), options={"version": 1})
    new.put(db, new.cls(2, "bob@example.com"))
    if applies:
        apply(db, [new])
    for call in (lambda: old.get(db, 2), lambda: old.select().all(db), lambda: old.update(db, 1, mail="")):
        with pytest.raises(SchemaError, match="'mail' of table 't' was renamed to 'email'"):
            call()
    assert both.get(db, 2).email == "bob@example.com"


# --- indexes over fields that the class lacks -------------------------------------------------------------------------

VALUES = [
    *((str, "a", "b"), (int, 1, 2), (float, 1.0, 2.5), (Decimal, Decimal("1.50"), Decimal(2)), (bytes, b"\xff", b"")),
    *((Kind, Kind.AC, Kind.DC), (uuid.UUID, uuid.UUID(int=1), uuid.UUID(int=2)), (datetime.datetime, NOON, None)),
]
OPTIONS = [{}, {"codec": "msgpack", "compress": True}, {"shards": 4}, {"renamed": {"former": "value"}}]


@pytest.mark.long
@each_value(
    pytest.mark.parametrize("values", VALUES),
    pytest.mark.parametrize("options", OPTIONS),
    pytest.mark.parametrize("pessimistic", [False, True]),
)
def test_every_write_maintains_the_indexes_from_the_stored_values(db, values, options, pessimistic):
    hint, first, second = values
    indexes = [Index("city", "value", name="both"), Index("city", name="cover", covering=["value"])]
    fields = {"city": (str, ""), "value": (hint | None, None), "tags": (tuple[str, ...], ("new",))}
    indexes.append(Index("tags", each="tags"))
    service = table(**fields, options=options | {"unique": ["value"], "index": indexes})
    service.put_many(db, [service.cls(1, "Oslo", first), service.cls(2, "Rome", second, ("a", "b"))])
    script = table(city=(str, ""), options={name: one for name, one in options.items() if name != "renamed"})

    def write(txn):
        script.update(txn, 1, city="Bergen")
        script.put(txn, script.cls(2, "Pisa"))
        script.insert(txn, script.cls(3, "Bern"))

    db.run(write, pessimistic=pessimistic)
    with db.batch() as batch:
        batch.put(script, script.cls(4, "Bern"))
    load(db, script, [{"id": 2, "city": "Rome"}, {"id": 6, "city": "Graz"}])
    assert_sound(db, service)
    assert [row.id for row in service.select(city="Bergen", value=first).all(db)] == [1]
    with pytest.raises(UniqueViolation):
        service.put(db, service.cls(5, value=first))
    script.delete(db, 1)
    service.put(db, service.cls(5, value=first))
    assert_sound(db, service)


def test_a_unique_index_checks_the_part_that_the_class_changes():
    async def main():
        async with await pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            service = table(team=int, seat=int, options={"unique": [Index("team", "seat", name="place")]})
            await service.put_many(db, [service.cls(1, 7, 1), service.cls(2, 7, 2), service.cls(3, 8, 3)])
            with pytest.raises(UniqueViolation):
                await table(seat=int).update(db, 1, seat=2)
            await table(seat=int).update(db, 1, seat=3)
            assert (await service.by(db, team=7, seat=3)).id == 1

    asyncio.run(main())


def test_the_fields_of_a_message_and_of_text_keys_are_borrowed_too(db):
    from pytikv.proto import metapb_pb2

    service = table(mail=(str, ""), age=(int, 0), options={"keys": "text", "index": ["mail"]})
    running(db, service, mail="ann")
    script = table(age=(int, 0), options={"keys": "text"})
    script.put(db, script.cls(2))
    script.delete(db, 1)
    assert_sound(db, service)

    peers = Table("peer", metapb_pb2.Peer, key="id", index=["store_id"])
    peers.put_many(db, [metapb_pb2.Peer(id=1, store_id=7), metapb_pb2.Peer(id=2, store_id=8)])
    assert Table("peer", only_id(), key="id").delete(db, 1)
    assert_sound(db, peers)


def only_id():
    from google.protobuf import descriptor_pb2

    from pytikv.model.description.message_types import message_class

    field = {"name": "id", "number": 1, "type": "TYPE_UINT64", "label": "LABEL_OPTIONAL"}
    file = {"name": "small.proto", "syntax": "proto3", "message_type": [{"name": "Peer", "field": [field]}]}
    return message_class("Peer", descriptor_pb2.FileDescriptorSet(file=[file]).SerializeToString())


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("field", "options", "subject"),
    [
        ((str, ""), {"unique": ["mail"]}, "mail"),
        ((str, ""), {"index": [Index("mail", name="some", where=lambda row: row.id > 0)]}, "some"),
        ((str, dataclasses.field(default_factory=lambda: uuid.uuid4().hex)), {}, "mail"),
        (str, {}, "mail"),
    ],
    ids=["unique default", "partial", "computed", "required"],
)
@pytest.mark.parametrize("remedy", ["accept", "apply"])
def test_a_write_that_would_stop_others_needs_a_release_that_is_applied_or_accepted(
    db, field, options, subject, remedy
):
    service, script = running(db, table(mail=field, options=options), mail="ann"), table()
    assert script.get(db, 1) == script.cls(1)
    assert refused(db, script) == [subject]
    for _ in range(2):
        effect = "takes the index out of use for all programs" if options else "adds rows that these programs cannot"
        with pytest.raises(SchemaError, match=f"nothing was written.*{effect}.*accept t.{subject}"):
            script.put(db, script.cls(2))
    assert service.select().all(db) == [service.cls(1, "ann")]
    assert service.check(db).problems == []
    running(db, service, mail="bob")

    if remedy == "accept":
        accept(db, [script], [f"t.{subject}"])
    else:
        apply(db, [script])
    script.put_many(db, [script.cls(2), script.cls(3)])
    assert all(status.state == "outdated" for status in service.index_report(db).values())


@pytest.mark.long(after=1)
@pytest.mark.parametrize("writes", [True, False])
def test_a_new_row_gets_no_borrowed_entry_while_the_classes_in_use_have_different_defaults(db, writes):
    old, new = (table(lang=(str, lang), options={"index": ["lang"]}) for lang in ("en", "de"))
    running(db, old)
    assert running(db, new) if writes else new.get(db, 1)
    script = running(db, table())
    with pytest.raises(SchemaError, match="cannot maintain the index 'lang'"):
        script.put(db, script.cls(2))
    apply(db, [new])
    script.put(db, script.cls(2))
    assert new.cls(2) in new.select(lang="de").all(db)
    assert_sound(db, new)


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    "token", [str, (str, dataclasses.field(default_factory=lambda: uuid.uuid4().hex))], ids=["required", "computed"]
)
def test_only_the_default_of_a_later_release_lets_a_new_row_lack_a_field(db, token):
    running(db, table(age=int, token=token), age=1, token="a")
    table(token=(str, "")).update(db, 1, token="b")
    fewer = table(age=int)
    with pytest.raises(SchemaError, match="without the field 'token'"):
        fewer.put(db, fewer.cls(2, 2))
    running(db, table(age=int, token=(str, "")), age=1)
    fewer.put(db, fewer.cls(2, 2))


@pytest.mark.long
@pytest.mark.parametrize("migrates", [True, False])
def test_a_rollback_adds_rows_without_a_field_that_has_become_required_and_plan_reports_them(db, migrates, caplog):
    first = running(db, table())
    apply(db, [second := running(db, table(name=(str, "")), name="ann")])
    apply(db, [third := running(db, table(name=str), name="ann")])
    if migrates:
        third.migrate(db)
    restart(db)
    running(db, second, name="bob")
    running(db, first)
    script = table(age=(int, 0))
    with pytest.raises(SchemaError, match="without the field 'name'"):
        script.put(db, script.cls(2))
    first.put(db, first.cls(2))
    first.insert(db, first.cls(3))
    assert sum("adds rows to table 't' without 'name'" in line for line in caplog.messages) == 1
    assert refused(db, first) == []
    for release, action in ((first, "note"), (third, "unsafe")):
        assert (action, "name") in [(step.action, step.name) for step in plan(db, [release])]
    assert [step.name for step in accept(db, [first], ["t.name"])] == ["name"]


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    "options", [{}, {"codec": "msgpack", "compress": True, "version": 2}, {"keys": "text"}], ids=str
)
@pytest.mark.parametrize("index", [[], ["rev"]], ids=str)
def test_every_write_raises_a_revision_that_the_class_lacks(db, options, index):
    service = table(age=(int, 0), rev=(int, 0), options=options | {"revision": "rev", "index": index})
    running(db, service)
    script = table(age=(int, 0), options=options)

    def in_batch(age):
        with db.batch() as batch:
            batch.put(script, script.cls(1, age))

    writes = [
        lambda age: script.update(db, 1, age=age),
        lambda age: script.put(db, script.cls(1, age)),
        lambda age: script.select().allow_scan().backfill(db, lambda _: {"age": age}),
        lambda age: load(db, script, [{"id": 1, "age": age}]),
        in_batch,
    ]
    for age, write in enumerate(writes, 1):
        stale = service.get(db, 1)
        write(age)
        with pytest.raises(StaleRow):
            service.put(db, stale)
        assert service.get(db, 1) == service.cls(1, age, age + 1)
    script.insert(db, script.cls(2))
    script.migrate(db)
    assert [row.rev for row in service.select().all(db)] == [6, 1]
    assert service.check(db).problems == []


def test_a_table_that_has_the_field_and_not_the_revision_may_read_but_not_write(db):
    service = running(db, table(rev=(int, 0), options={"revision": "rev"}))
    script = table(rev=(int, 0))
    assert script.get(db, 1).rev == 1
    assert refused(db, script) == ["rev"]
    with pytest.raises(SchemaError, match=r"nothing was written.*revision='rev'"):
        script.update(db, 1, rev=0)
    assert refused(db, table(rev=(int, 0), age=(int, 0), options={"revision": "rev"})) == []
    accept(db, [script], ["t.rev"])
    script.update(db, 1, rev=7)
    assert service.get(db, 1).rev == 7


def test_a_reference_holds_although_a_class_lacks_its_field(db):
    teams = Table("team", record(id=int), key="id")
    members = table(team=(int, 1), options={"index": ["team"], "refs": {"team": Ref(teams)}})
    apply(db, [teams, members])
    teams.put(db, teams.cls(2))
    running(db, members, team=2)
    script = running(db, table())
    with pytest.raises(pytikv.model.ReferenceViolation):
        teams.delete(db, 2)
    with pytest.raises(SchemaError, match="cannot maintain the index 'team'"):
        script.put(db, script.cls(2))


# --- restores ---------------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize(("tables", "is_interrupted"), [(["t"], False), (["t"], True), (None, False)])
def test_a_restore_keeps_the_reviews_of_the_running_release_and_of_those_before_it(
    db, tmp_path, monkeypatch, tables, is_interrupted
):
    monkeypatch.setattr(leases, "LEASE_S", 0.01)
    aged(db, table(tier=(str, "free"), age=(int, 0)))
    backup(db, tmp_path / "saved", kind="txn")
    accept(db, [reviewed := table(tier=(str, "trial"), age=(int, 0))], ["t.tier"])
    apply(db, [running(db, reviewed)])
    apply(db, [later := running(db, table(tier=(str, "trial"), age=(int, 0), note=(str, "")))])
    later.migrate(db)
    unreviewed = running(db, table(tier=(str, "trial"), age=(int, 1), note=(str, "")))

    if is_interrupted:
        with monkeypatch.context() as patched:
            patched.setattr("pytikv.backup.commands.restore.write_catalogs", lambda *_: 1 / 0)
            with pytest.raises(ZeroDivisionError):
                restore(tmp_path / "saved", db, tables=["t"], replace=True)
    restore(tmp_path / "saved", db, tables=tables, replace=True)
    restart(db)
    assert [one.get(db, 1).tier for one in (reviewed, later)] == ["free", "free"]
    # Only the migration had made this change safe, and the restore has undone that.
    assert refused(db, unreviewed) == ["age"]
