"""One table comes back whole, under its own name or another, and the rest of the store stays as it is."""

import base64
import dataclasses
import json

import pytest

import pytikv
from pytikv.backup import BackupError, PartsLost, backup, copy, restore, unfinished
from pytikv.codec.tuples import encode
from pytikv.model import Index, SchemaError, Sequence, Table
from tests.backup.following import at_once
from tests.backup.members import ROWS, SHAPES, SOON, Member, assert_whole, declare, fill, rows_of
from tests.support.command_results import fails, run, succeeds
from tests.support.damaged_backups import damage, forge

pytestmark = pytest.mark.usefixtures("small_parts")


@pytest.fixture(autouse=True)
def short_leases(monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)


both_apis = pytest.mark.parametrize("target", ["v1", "v2"], indirect=True)


@pytest.fixture
def target(request, data):
    return data.new("?api_version=1" if getattr(request, "param", "v2") == "v1" else "")


@pytest.fixture
def db(target):
    with pytikv.TransactionClient.connect(target) as client:
        yield client


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("shape", SHAPES)
def test_a_table_takes_all_its_keys_and_no_others(data, db, folder, shape):
    source = data.new()
    with pytikv.TransactionClient.connect(source) as old:
        table = fill(old, declare(shape=shape), [*ROWS, Member(0, "gone", until=SOON.replace(year=2000))])
        table.sweep(old) if "expires" in SHAPES[shape] else old.run(table.delete, 0)
        own = data.txn(source)
        for name in ("membe", "member2", "member.x"):
            fill(old, declare(name, shape, unique=[], index=[Index("email", name=f"{name}-email")]), ROWS[:2])
        data.filled(source, txn=3, raw=3)
    backup(source, folder)
    assert restore(folder, db, tables=["member"]).pairs == len(own)
    assert data.txn(db) == own
    assert_whole(db, table)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("shape", ["everything", "text with prefix and expiry"])
def test_the_schema_comes_with_a_table(db, folder, shape):
    fill(db, declare(shape=shape))
    prefix = SHAPES[shape].get("prefix", b"")
    backup(db, folder)
    saved = Table.reflect(db, "member", prefix=prefix).description
    later = declare(shape=shape, index=[Index("email", "id", name="later")])
    later.build_index(db, "later")
    assert "later" in Table.reflect(db, "member", prefix=prefix).description.indexes
    restore(folder, db, tables=["member"], prefix=prefix, rename={"member": "before"})
    restore(folder, db, tables=["member"], prefix=prefix, replace=True)
    for name in ("member", "before"):
        reflected = Table.reflect(db, name, prefix=prefix)
        assert reflected.description == dataclasses.replace(saved, name=name)
        assert reflected.get(db, 7) == dataclasses.asdict(ROWS[6])


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("target", "shape", "accident"),
    [("v1", "plain", "truncate"), ("v2", "text", "truncate"), ("v2", "plain", "delete"), ("v1", "text", "delete")],
    indirect=["target"],
)
def test_a_table_comes_back_into_a_store_in_use(data, db, target, folder, shape, accident):
    table, other = fill(db, declare(shape=shape)), declare("visit", unique=[])
    backup(db, folder)
    words = ["restore", folder, "--url", target, "--table", "member"]
    if accident == "truncate":
        table.truncate(db)
        visits = iter(range(1000))
        restore(folder, db, tables=["member"], on_progress=lambda _: fill(db, other, [Member(next(visits), "")]))
        assert len(rows_of(db, other)) == next(visits) > 1
    else:
        db.run(table.delete, 7)
        wider = fill(db, declare(shape=shape, index=["bio"]), [Member(50, "7@example.org", "new")])
        wider.build_index(db, "bio")
        fails(words, "data in table 'member'.*with --as, or add --replace")
        fails([*words, "--replace"], "deleting table member needs a confirmation", code=2)
        succeeds(*words, "--replace", "--yes")
        assert not [key for key in data.txn(db) if b"bio" in key]
    assert_whole(db, table)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("shape", ["plain", "prefix", "everything"])
def test_a_table_comes_back_beside_the_live_one(data, db, target, folder, shape):
    table = fill(db, declare(shape=shape))
    backup(db, folder)
    db.run(table.delete, 7)
    live = data.txn(db)
    with pytest.raises(KeyboardInterrupt):
        restore(folder, db, tables=["member"], rename={"member": "member_before"}, on_progress=data.stop_after(10))
    assert "restore of table 'member_before'" in str(unfinished(db)[0])
    assert (
        "continued" in succeeds("restore", folder, "--url", target, "--table", "member", "--as", "member_before").stdout
    )
    assert {key: value for key, value in data.txn(db).items() if b"member_before" not in key} == live
    assert_whole(db, declare("member_before", shape))


@both_apis
def test_a_table_with_text_keys_leaves_its_indexes_to_the_live_one(data, db, target, folder):
    table = fill(db, declare(shape="text"))
    backup(db, folder)
    db.run(table.delete, 7)
    live, words = data.txn(db), ["restore", folder, "--url", target, "--table", "member", "--as"]
    fails([*words, "member_before"], "use a name such as 'member-before'", code=2)
    assert "declare it without them" in succeeds(*words, "member-before", "--replace", "--yes").stderr
    assert {key: value for key, value in data.txn(db).items() if b"member-before" not in key} == live
    before = declare("member-before", "text", unique=[])
    assert rows_of(db, before) == ROWS
    before.truncate(db)
    assert {key: value for key, value in data.txn(db).items() if b"member-before" not in key} == live


def test_a_copy_with_text_keys_cannot_change_the_indexes_of_the_live_table(data, db, folder, monkeypatch):
    fill(db, declare(shape="text"), ROWS[:2])
    backup(db, folder)
    restore(folder, db, tables=["member"], rename={"member": "before"})
    stored = data.txn(db)
    # Another program declares only the copy, so nothing compares the two declarations.
    monkeypatch.setattr("pytikv.model.storage.registry._registered", {})
    before = declare("before", "text")
    for change in (before.truncate, lambda db: before.put(db, ROWS[2]), lambda db: before.build_index(db, "email")):
        with pytest.raises(SchemaError, match=r"copy of table 'member'.*declare the copy without that index"):
            change(db)
    assert data.txn(db) == stored
    renamed = declare("before", "text", unique=[Index("email", name="before-email")])
    renamed.build_index(db, "before-email")
    assert renamed.select(email=ROWS[1].email).all(db.snapshot()) == [ROWS[1]]


def test_dropping_an_index_of_a_copy_with_text_keys_leaves_the_live_table_alone(data, db, folder):
    live = fill(db, declare(shape="text"), ROWS[:2])
    backup(db, folder)
    restore(folder, db, tables=["member"], rename={"member": "before"})
    before = declare("before", "text", unique=[])
    with pytest.raises(SchemaError, match="those of an index of table 'member'"):
        before.drop_index(db, "email")
    assert live.select(email=ROWS[1].email).all(db.snapshot()) == [ROWS[1]]


@pytest.mark.long(on_tikv=True)
def test_a_build_that_was_half_done_begins_again_under_the_new_name(db, folder):
    fill(db, declare())

    def stop(progress):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        declare(index=["bio"]).build_index(db, "bio", batch=5, on_progress=stop)
    backup(db, folder)
    restore(folder, db, tables=["member"], rename={"member": "a"})
    before = declare("a", index=["bio"])
    with pytest.raises(SchemaError, match="build"):
        before.select(bio="b" * 20).all(db.snapshot())
    before.build_index(db, "bio")
    assert len(before.select(bio="b" * 20).all(db.snapshot())) == len(ROWS)


@pytest.mark.long(on_tikv=True)
def test_a_sequence_moves_forward_and_never_back(data, db, folder):
    fill(db, declare())
    saved = Sequence("ids", block=1).next_many(db, 20)
    backup(db, folder)
    later = Sequence("ids", block=1).next_many(db, 20)
    restore(folder, db, tables=["member"], replace=True)
    assert Sequence("ids").next(db) > max(later)
    with pytikv.TransactionClient.connect(data.new()) as new:
        Sequence("ids", block=1).next(new)
        restore(folder, new, tables=["member"])
        assert Sequence("ids").next(new) > max(saved)


@pytest.mark.parametrize(
    ("shape", "part"),
    [
        ("text", {"prefix": b"member_"}),
        ("text", {"prefix": b"idx_"}),
        ("text", {"start": b"j"}),
        ("text with prefix and expiry", {"prefix": b"app/member_1"}),
        ("plain", {"start": b"\x02member\x00\x14"}),
        ("prefix", {"prefix": b"app/\x02member\x00\x15"}),
    ],
)
def test_a_range_that_separates_rows_from_their_indexes_is_refused(data, db, folder, shape, part):
    table, new = fill(db, declare(shape=shape)), data.new()
    backup(db, folder)
    for function, source in ((restore, folder), (copy, db)):
        with pytest.raises(BackupError, match=r"only a part of table 'member'.*--table member\b"):
            function(source, new, **part)
    assert data.txn(new) == {}
    succeeds("restore", folder, "--url", new, "--table", "member")
    with pytikv.TransactionClient.connect(new) as restored:
        assert_whole(restored, table)


@pytest.mark.long(on_tikv=True)
def test_ranges_that_do_no_harm_are_restored(data, db, folder):
    fill(db, declare())
    fill(db, declare("note", "text", unique=[]))
    backup(db, folder)
    assert restore(folder, data.new(), prefix=b"\x02member\x00").pairs == 42
    assert restore(folder, data.new(), prefix=b"\x02member\x00\x14").pairs == 20
    assert restore(folder, data.new(), prefix=b"note_").pairs == 20


def test_the_prefix_chooses_among_tables_of_one_name(data, db, folder):
    fill(db, declare(prefix=b"a/"), ROWS[:1])
    fill(db, declare(prefix=b"b/"))
    new = data.new()
    backup(db, folder)
    words = ["restore", folder, "--url", new, "--table"]
    fails([*words, "membr"], "no table 'membr' in the backup, only 'member' with the prefix b'a/', 'member' with")
    fails([*words, "member"], "several tables of that name.*choose one with --prefix")
    succeeds(*words, "member", "--prefix", "b/")
    assert data.txn(new) == {key: value for key, value in data.txn(db).items() if key.startswith(b"b/")}


def test_a_backup_with_a_part_of_the_table_is_refused(data, db, folder):
    fill(db, declare(shape="text"))
    backup(db, folder, end=b"m")
    with pytest.raises(BackupError, match="only a part of table 'member'"):
        restore(folder, data.new(), tables=["member"])


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("shape", "tables"), [("plain", None), ("text", ["member"])])
def test_the_table_that_a_damaged_part_belongs_to_is_named_and_can_be_repaired(data, folder, shape, tables):
    with pytikv.TransactionClient.connect(data.new()) as db:
        table = fill(db, declare(shape=shape), [Member(n, f"{n}@example.org") for n in range(100)])
        fill(db, declare("zebra", unique=[]))
        data.put(db, {b"\0%d" % n: b"" for n in range(31)})
        backup(db, folder, kind="txn")
        backup(db, folder.with_name("older"), kind="txn")
    parts = json.loads((folder / "manifest.json").read_bytes())["content"]["parts"]
    row = b"member_50" if shape == "text" else encode(("member", 0, 50))
    damage(folder / [part for part in parts if base64.b64decode(part["span"]["start"]) <= row][-1]["file"])
    with pytikv.TransactionClient.connect(data.new()) as db:
        with pytest.raises(PartsLost, match="with keys of table 'member'") as caught:
            restore(folder, db, tables=tables, skip_damaged=True)
        assert caught.value.tables == ["member"]
        assert caught.value.lost[0].contains(row)
        assert table.check(db, repair=True).repaired
        assert table.check(db).is_sound
        restore(folder.with_name("older"), db, tables=["member"], replace=True)
        assert len(rows_of(db, table)) == 100


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("target", "shape"), [("v1", "plain"), ("v2", "text")], indirect=["target"])
def test_a_lost_range_with_a_part_of_a_table_comes_from_an_older_backup(data, db, target, folder, shape):
    older = folder.with_name("older")
    # Regions decide where parts begin, and the first part must end inside the table.
    with pytikv.TransactionClient.connect(data.new(unsplit=True)) as old:
        table = fill(old, declare(shape=shape))
        backup(old, older, kind="txn")
        table.update(old, 20, email="changed@example.org")
        backup(old, folder, kind="txn")
    damage(sorted(folder.glob("*.zst"))[0])
    [lost] = json.loads(run("restore", folder, "--url", target, "--skip-damaged", "--json").stdout)["lost"]
    words = ["restore", older, "--url", target, "--kind", lost["kind"], "--start", lost["start"], "--end", lost["end"]]
    if shape == "text":
        fails(words, "or add --allow-partial and then run `pytikv table check --tables MODULE --repair`")
    succeeds(*words, "--allow-partial")
    table.check(db, repair=True)
    assert table.check(db).is_sound
    assert [row.id for row in table.select(email="changed@example.org").iter(db.snapshot())] == [20]
    assert rows_of(db, table)[:-1] == ROWS[:-1]


@pytest.mark.parametrize("shape", ["prefix", "text"])
def test_tables_that_lay_wholly_in_a_lost_part_are_named(data, folder, monkeypatch, shape):
    monkeypatch.setattr("pytikv.backup.format.parts.PART_BYTES", 1 << 20)
    with pytikv.TransactionClient.connect(data.new()) as db:
        for name in ("member", "visit"):
            fill(db, declare(name, shape, unique=[]), ROWS[:1])
        backup(db, folder, kind="txn")
    # On a real cluster, regions that other tests have split make further parts.
    for part in folder.glob("*.zst"):
        damage(part)
    for tables, lost in ((None, ["member", "visit"]), (["visit"], ["visit"])):
        with pytest.raises(PartsLost) as caught:
            restore(folder, data.new(), tables=tables, skip_damaged=True)
        assert caught.value.tables == lost


@pytest.mark.long(on_tikv=True)
def test_tables_are_found_in_a_backup_whose_manifest_lists_none(data, folder):
    with pytikv.TransactionClient.connect(data.filled(txn=5, raw=0)) as db:
        fill(db, declare("a", "text", unique=[]))
        fill(db, declare("b"))
        table = fill(db, declare(shape="text with prefix and expiry"))
        backup(db, folder)
    forge(folder, lambda content: [part.pop("catalogs", None) for part in content["parts"]])
    with pytikv.TransactionClient.connect(data.new()) as db:
        with pytest.raises(BackupError, match="only 'b', 'member' with the prefix b'app/', 'a':"):
            restore(folder, db, tables=["c"])
        restore(folder, db, tables=["member"])
        assert_whole(db, table)


def test_the_index_of_another_table_with_the_same_text_keys_is_not_replaced(data, db, folder):
    fill(db, declare(shape="text"))
    backup(db, folder)
    data.put(db, {b"catalog_other": b'{"indexes": {"email": "ready"}}'})
    with pytest.raises(BackupError, match=r"same text keys as one of table 'other'.*--as"):
        restore(folder, db, tables=["member"], replace=True)
    assert restore(folder, db, tables=["member"], rename={"member": "before"}).pairs == len(ROWS) + 2


@pytest.mark.long(on_tikv=True)
def test_a_backup_of_rows_without_their_indexes_warns(data, db, folder, caplog):
    table = fill(db, declare(shape="text"))
    backup(db, folder, prefix=b"member_")
    assert "only a part of table 'member'" in caplog.text
    with pytikv.TransactionClient.connect(data.new()) as new:
        restore(folder, new)
        table.check(new, repair=True)
        assert_whole(new, table)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"tables": "member"}, "must be a list"),
        ({"tables": []}, "is empty"),
        ({"rename": {"member": "b"}}, "add it to tables"),
        ({"tables": ["member"], "rename": {"member": "1 b"}}, "not a valid name"),
        ({"tables": ["member", "b"], "rename": {"member": "b"}}, "would have the same keys"),
        ({"tables": ["member"], "start": b"a"}, "as a whole"),
        ({"replace": "no"}, "True or False"),
    ],
)
def test_bad_arguments(data, folder, options, message):
    with pytikv.TransactionClient.connect(data.new()) as db:
        fill(db, declare(), ROWS[:1])
        fill(db, declare("b"), ROWS[:1])
        backup(db, folder)
        with pytest.raises(pytikv.InvalidArgument, match=message):
            restore(folder, db, **options)


@pytest.mark.usefixtures("no_waits")
@pytest.mark.parametrize("how", ["full list", "full list of a lost part", "no lists", "no lists, and a log"])
def test_a_name_is_ambiguous_although_the_manifest_does_not_list_all_tables(data, folder, monkeypatch, how):
    monkeypatch.setattr("pytikv.backup.format.parts.PART_BYTES", 1 << 20)
    monkeypatch.setattr("pytikv.backup.plan.table_search.MAX_OTHER_KEYS", 5)
    source = data.filled(txn=10, raw=0)
    # User data can fill the list too.
    data.put(source, {b"m%03d" % n: b'{"indexes": 1}' for n in range(100)})
    with pytikv.TransactionClient.connect(source) as db:
        fill(db, declare(prefix=b"z/"), ROWS[:1])
        if "log" in how:
            backup(source, folder, follow=at_once())
        fill(db, declare(prefix=b"a/"), ROWS[:1])
        backup(source, folder, follow=at_once())
    if "no lists" in how:
        forge(folder, lambda content: [part.pop("catalogs", None) for part in content["parts"]])
    if "lost" in how:
        for part in folder.glob("txn-*"):
            damage(part)
    target = data.new()
    with pytest.raises(BackupError, match="with --prefix"):
        restore(folder, target, tables=["member"], to="latest", skip_damaged=True)
    assert not data.txn(target)
    if "lost" not in how:
        assert restore(folder, target, tables=["member"], to="latest", prefix=b"z/").pairs
