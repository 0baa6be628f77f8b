"""The steps that `make` writes for each kind of change, and what it refuses."""

import dataclasses
import datetime
import decimal
import enum
import uuid
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict

import msgspec
import pydantic
import pytest

import pytikv
from pytikv.errors import WrongType
from pytikv.model import Index, Migrations, Ref, SchemaError, Sequence
from pytikv.model.migrations import c
from pytikv.model.migrations.make import make
from tests.model.migrations.make.folders import fitted, model, record, table

TIME = datetime.datetime | None


def test_a_file_is_short_and_imports_no_class(folder):
    status = enum.Enum("Status", {"NEW": "new"})
    folder.make(table({"status": status, "mail": str}, unique=["mail"]))
    status = enum.Enum("Status", {"NEW": "new", "PAID": "paid"})
    fields = {"status": status, "email": str, "fee": (decimal.Decimal, decimal.Decimal("0.50"))}
    folder.make(table(fields, unique=["email"]), renames={"made.mail": "email"})
    assert sorted(path.name for path in folder.path.iterdir()) == ["0001_next.py", "0002_next.py"]
    expected = """\
from decimal import Decimal
from typing import Literal

from pytikv.model.migrations import AddField, AlterField, RenameField

parent = "0001_next"

before = [
    # Both names work until finish.
    RenameField("made", "mail", "email"),
    AddField("made", "fee", Decimal, missing=Decimal("0.50")),
]

after = [
    # Writing "paid" is refused until finish: the old release could not read it.
    AlterField("made", "status", Literal["new", "paid"]),
]
"""
    assert folder.text == expected


def test_defaults_code_order_and_names_of_classes_are_no_changes(folder):
    folder.make(table({"n": (int, 1), "tags": list[str], "home": record("Address", city=str)}, index=["n"]))

    class Other(pydantic.BaseModel):
        home: record("Place", city=(str, "Oslo"))
        tags: tuple[str, ...]
        n: Annotated[int, pydantic.AfterValidator(abs)] = 2
        id: int

    assert folder.make(table(Other, index=[Index("n", name="by_n")])) == ([], [])
    assert folder.finished["made"].fields["n"].missing == (1,)


def test_a_rename_or_drop_is_never_guessed(folder):
    folder.make(table({"mail": str}))
    with pytest.raises(SchemaError, match=r"renames={'made.mail': 'email'}\n.*drops=\['made.mail'\]"):
        folder.make(table({"email": str}))
    assert len(list(folder.path.iterdir())) == 1
    before, _ = folder.make(table({"email": str}, renamed={"mail": "email"}))
    assert before == ['RenameField("made", "mail", "email")']


@pytest.mark.parametrize(
    ("answers", "message"),
    [
        ({"renames": {"made.z": "b"}}, "no such TABLE.FIELD"),
        ({"renames": {"made.a": "z"}}, "no class has the field 'z'"),
        ({"renames": {"made.a": "b"}}, "a class still has it"),
        ({"drops": ["made.a"]}, "cannot drop 'made.a'"),
        ({"drops": ["made"]}, "cannot drop 'made'"),
        ({"values": {"made.a": 1}}, "needs no value"),
        ({"values": {"made.b": "1"}}, "does not fit the field 'b'"),
    ],
)
def test_an_answer_that_fits_no_change_is_refused(folder, answers, message):
    folder.make(table({"a": int}))
    with pytest.raises(SchemaError, match=message):
        folder.make(table({"a": int, "b": (int, 0)}), **answers)


def test_bad_arguments_are_named(folder):
    with pytest.raises(SchemaError, match="not a valid name for a migration"):
        make(folder.path, [table({})], "../x")
    with pytest.raises(WrongType, match="list of tables"):
        make(folder.path, [record(id=int)], "x")
    assert not folder.path.exists()


def test_a_computed_default_is_no_value_for_stored_rows(folder):
    folder.make(table({}))
    new = table({"token": (uuid.UUID, dataclasses.field(default_factory=uuid.uuid4))}, unique=["token"])
    with pytest.raises(SchemaError, match="no constant default"):
        folder.make(new)
    with pytest.raises(SchemaError, match="cannot be unique"):
        folder.make(new, values={"made.token": uuid.UUID(int=0)})
    assert folder.make(new, values={"made.token": None}) == (
        ['AddField("made", "token", UUID | None, missing=None)', 'AddIndex("made", "token", unique=True)'],
        ['AlterField("made", "token", UUID)'],
    )
    assert folder.finished["made"].fields["token"].is_required


def test_a_dropped_required_field_is_filled_and_its_name_is_stored_anew(folder):
    folder.make(table({"n": float, "day": datetime.date}, checks={"n": c.n > 1}))
    with pytest.raises(SchemaError, match=r"the old release needs made\.day"):
        folder.make(table({}), drops=["made.n", "made.day"])
    assert folder.make(table({}), drops=["made.n", "made.day"], values={"made.day": "2027-01-02"}) == (
        ['DropCheck("made", "n")'],
        ['DropField("made", "n", fill=0.0)', 'DropField("made", "day", fill=date(2027, 1, 2))'],
    )
    assert folder.applied["made"].fields["day"].fill == ("2027-01-02",)
    folder.make(table({"n": (str, "")}))
    assert folder.finished["made"].fields["n"].stored_name == "n~2"


@pytest.mark.parametrize("rule", [{"unique": ["n"]}, {"index": ["n"], "refs": {"n": Ref("made")}}])
def test_a_rule_that_would_refuse_the_fill_goes_first(folder, rule):
    folder.make(table({"n": int}, **rule))
    with pytest.raises(SchemaError, match="Remove only that rule now"):
        folder.make(table({}), drops=["made.n"])
    folder.make(table({"n": int}))
    assert folder.make(table({}), drops=["made.n"])[1] == ['DropField("made", "n", fill=0)']


@pytest.mark.parametrize(
    ("old", "new", "types"),
    [
        (int | None, int, ["int"]),
        (str, Literal["a"], ['Literal["a"]']),
        (list[int], set[int], ["set[int]"]),
        (Any, dict[int, str], ["dict[int, str]"]),
        (list[Literal["a", "b"]], list[Literal["a", "c"]], ['list[Literal["a", "b", "c"]]', 'list[Literal["a", "c"]]']),
        (
            Annotated[int, msgspec.Meta(ge=0)],
            Annotated[int, msgspec.Meta(le=9)],
            ["int", "Annotated[int, Limits(le=9)]"],
        ),
        (enum.Flag("May", "R"), enum.Flag("May", "R W"), ['Flag("May", {"R": 1, "W": 2})']),
        (enum.Enum("E", "A B"), enum.Enum("E", "A C"), ['Enum("E", {"A": 1, "C": 2})']),
        (record("A", n=int), record("B", n=int) | None, ['Record("A") | None']),
    ],
)
def test_another_type_waits_for_finish(folder, old, new, types):
    folder.make(table({"x": old}))
    assert folder.make(table({"x": new})) == ([], [f'AlterField("made", "x", {one})' for one in types])


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (int, float, "stored differently"),
        (list[int] | None, list[str] | None, "stored differently"),
        (record(n=str), record(n=uuid.UUID), "'x.n' cannot change from str to UUID"),
        (record(n=int), Any, "cannot be decoded without the old type"),
        (dict[str, bytes], dict[str, Any], "cannot be decoded without the old type"),
        (model(at=datetime.datetime), model(at=datetime.date | datetime.datetime), "could be read as a date"),
        (enum.Enum("E", "A B"), enum.Enum("E", "A NEW B"), "B has moved from 2 to 3"),
        (NamedTuple("P", [("x", int), ("y", int)]), NamedTuple("P", [("y", int), ("x", int)]), "x has moved"),
        (msgspec.defstruct("Cat", [], tag=True), msgspec.defstruct("Kitten", [], tag=True), "no value in common"),
    ],
)
def test_a_conversion_is_refused_with_the_recipe(folder, old, new, reason):
    folder.make(table({"x": old}))
    with pytest.raises(SchemaError, match=f"{reason}.*three releases"):
        folder.make(table({"x": new}))


def test_a_wider_type_must_not_change_the_entries_of_an_index(folder):
    folder.make(table({"x": int}, index=["x"]))
    with pytest.raises(SchemaError, match="encoded the values with the old type"):
        folder.make(table({"x": int | float}, index=["x"]))


@pytest.mark.parametrize(
    ("option", "value"), [("key", "n"), ("shards", 4), ("keys", "text"), ("codec", "msgpack"), ("groups", {"g": ["n"]})]
)
def test_another_layout_is_refused_with_the_recipe(folder, option, value):
    name = f"other-{option}"
    folder.write("0001", None, f"before = [CreateTable({name!r}, [Field('id', int), Field('n', int)], key='id')]")
    with pytest.raises(SchemaError, match="three releases"):
        folder.make(table({"n": int}, name, **{option: value}))


def test_a_field_of_the_key_can_be_renamed(folder):
    folder.write("0001", None, "before = [CreateTable('made', [Field('number', int)], key='number')]")
    assert folder.make(table({}), renames={"made.number": "id"})[0] == ['RenameField("made", "number", "id")']
    assert folder.finished["made"].key_fields == ("id",)


class Coded(pydantic.BaseModel):
    id: int
    at: Annotated[datetime.date, pydantic.PlainSerializer(lambda day: day.isoformat())]

    @property
    def year(self) -> int:
        return self.at.year


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"index": ["year"]}, "index an expression"),
        ({"index": ["at"]}, "when_used"),
        ({"index": [Index("id", where=bool)]}, "where=c.deleted"),
        ({"version": 1, "upgrade": {0: lambda row: row}}, "pass them to CreateTable"),
    ],
)
def test_what_needs_code_is_refused_with_advice(folder, options, advice):
    with pytest.raises(SchemaError, match=advice):
        folder.make(table(Coded, **options))


def test_the_records_of_a_union_are_told_apart_by_their_tags(folder):
    cat, dog = (msgspec.defstruct(name, [("age", int)], tag=True) for name in ("Cat", "Dog"))
    folder.make(table({"pets": list[cat]}))
    kitten = msgspec.defstruct("Kitten", [("lives", int, 9)], tag="Cat")
    before, after = folder.make(table({"pets": list[dog | kitten]}), drops=["made.pets.Cat.age"])
    assert before == ['AddField("made", "pets.Cat.lives", int, missing=9)']
    assert after[0].startswith('AlterField("made", "pets", list[Record("Cat") | Record("Dog", Field("type", ')
    assert after[1] == 'DropField("made", "pets.Cat.age", fill=0)'
    assert folder.make(table({"pets": list[dog]}))[1] == ['AlterField("made", "pets", list[Record("Dog")])']


def test_a_recursive_class_is_changed_once(folder):
    class Node(pydantic.BaseModel):
        children: list["Node"]

    class Tree(pydantic.BaseModel):
        children: list["Tree"]
        twin: "Tree | None" = None

    folder.make(table({"root": Node}))
    assert folder.make(table({"root": Tree}))[0] == [
        'AddField("made", "root.twin", Record("Node") | None, missing=None)'
    ]
    (node,) = fitted(table({"root": Node}), folder.finished).record.fields[1].records
    assert node.fields[0].records == (node,)
    assert [field.name for field in node.omitted] == ["twin"]


def test_keys_of_a_typed_dict_may_be_absent(folder):
    folder.make(table({"x": TypedDict("X", {"a": int, "b": NotRequired[int]})}))
    assert folder.make(table({"x": TypedDict("X", {"a": NotRequired[int], "b": int, "c": NotRequired[int]})})) == (
        ['AddField("made", "x.c", int, may_be_absent=True)'],
        ['AlterField("made", "x.a", int, may_be_absent=True)', 'AlterField("made", "x.b", int)'],
    )


@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_a_changed_index_is_built_beside_the_old_one(folder, keys):
    fields, name = {"nick": str, "gone": (bool, False)}, f"made-{keys}"
    old = table(fields, name, keys=keys, unique=["nick"])
    new = table(fields, name, keys=keys, unique=[Index("nick", where=c.gone.in_([False]))])
    folder.make(old)
    assert folder.make(new) == (
        [f'AddIndex("{name}", "nick", unique=True, where=c.gone == False, name="nick-2")'],
        [f'DropIndex("{name}", "nick")'],
    )
    assert [fitted(one, folder.applied).indexes for one in (old, new)] == [{"nick": "nick"}, {"nick": "nick-2"}]


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(("names", "made"), [("ab", 2), ("ba", 2), ("b", 1)])
def test_equal_indexes_are_joined_unless_one_declaration_has_both(folder, order, names, made):
    tables = [table({"n": int}, index=[Index("n", name=name) for name in some]) for some in ("a", names)]
    folder.make(*tables[::order])
    assert len(folder.finished["made"].indexes) == made


def test_rules_on_new_fields_hold_at_once_and_those_on_old_fields_wait(folder):
    folder.make(table({"boss": int | None, "ends": TIME}, index=["boss"]))
    fields = {"boss": int | None, "ends": TIME, "team": int | None, "rev": (int, 0)}
    team = table({}, "made-team", prefix=b"other/")
    rules = {"refs": {"boss": Ref(team), "team": Ref(team)}, "revision": "rev", "expires": "ends", "ids": Sequence("s")}
    folder.make(table(fields, index=["boss", "team"], checks={"boss": c.boss != c.id}, **rules), team)
    applied, finished = folder.applied["made"], folder.finished["made"]
    assert (applied.revision, applied.ids, applied.expires, applied.checks) == ("rev", "s", None, {})
    assert applied.refs == ((("team",), "made-team", "restrict", b"other/"),)
    assert (finished.expiry_index, len(finished.refs), list(finished.checks)) == ("ends", 2, ["boss"])
    assert folder.make(table(fields))[0] == []


def test_a_table_is_dropped_only_if_asked_and_after_its_children(folder):
    parent = table({}, "made-parent")
    child = table({}, refs={"id": Ref(parent)})
    assert folder.make(child, parent)[0][0].startswith('CreateTable("made-parent"')
    assert folder.make(child) == ([], [])
    with pytest.raises(SchemaError, match="drop the reference first"):
        folder.make(drops=["made-parent"])
    assert folder.make(drops=["made-parent", "made"])[1] == ['DropTable("made")', 'DropTable("made-parent")']


def test_the_classes_of_several_services_are_joined(folder):
    shop = table({"n": int, "home": record("A", city=str)}, index=["n"])
    billing = table({"n": int | None, "home": record("B", zip=str), "vat": (str, "")}, unique=["n"])
    folder.make(shop, billing)
    assert 'Record("A", Field("city", str), Field("zip", str))' in folder.text
    assert 'Field("n", int | None)' in folder.text
    assert sorted(folder.finished["made"].indexes) == ["n", "n-2"]
    assert folder.make(billing, shop) == ([], [])
    with pytest.raises(SchemaError, match="the types int and str"):
        folder.make(shop, table({"n": str}))


def test_a_default_becomes_the_missing_value_where_other_classes_need_one(folder):
    folder.make(table({"a": int, "b": int | None}))
    new = table({"a": (int, 1), "b": (int, 2)})
    assert folder.make(new) == ([], ['AlterField("made", "b", int)', 'SetMissing("made", "b", 2)'])
    assert folder.make(new, table({})) == (['SetMissing("made", "a", 1)'], [])
    assert folder.make(table({"a": (int, 3), "b": (int, 4)}), table({})) == ([], [])
    folder.write("0004", "0003_next", "before = [SetMissing('made', 'a', 3)]")
    with pytest.raises(SchemaError, match="would change their values"):
        folder.make(new)


@pytest.mark.parametrize(
    ("fields", "name", "note"),
    [
        ({"x": Literal["a"]}, "made", "The new release cannot read rows that do not fit"),
        ({"x": (str | None, None)}, "made", "This includes the new default"),
        ({"x": str, "y": (str | None, dataclasses.field(default_factory=lambda: "a"))}, "made", "default factory"),
        ({"x": str}, "made", "refuses the duplicates of the new release"),
        ({"x": str}, "made-anew", 'does not get the rows of "made"'),
    ],
)
def test_a_note_names_what_could_surprise(folder, fields, name, note):
    folder.make(table({"x": str}, unique=["x"]))
    folder.make(table(fields, name))
    assert note in folder.text.replace("\n    #", "")


@pytest.mark.parametrize(
    ("around", "is_noted"),
    [
        (lambda line: list[line], True),
        (lambda line: dict[str, list[line]], True),
        (lambda line: record("Cart", lines=list[line]), True),
        (lambda line: list[record("Part", line=line)], True),
        (lambda line: list[record("Part", id=int, line=line)], False),
        (lambda line: list[list[record("Part", id=int, line=line)]], True),
        (lambda line: dict[str, line], False),
    ],
)
def test_a_note_names_a_new_field_in_elements_without_an_id(folder, around, is_noted):
    folder.make(table({"x": around(record("Line", sku=str))}))
    folder.make(table({"x": around(record("Line", sku=str, off=(int, 0)))}))
    assert ("The old release cannot edit" in folder.text) == is_noted


@pytest.mark.long
def test_an_empty_file_keeps_a_release_from_passing_a_backfill(folder):
    migrations = Migrations(folder.path)
    folder.make(table({}))
    with pytikv.connect("embedded://:memory:") as db:
        migrations.apply(db)
        folder.write("0002", "0001_next", "after = [Backfill('made', lambda row: {})]")
        migrations.make([table({})], "read_it", empty=True)
        with pytest.raises(SchemaError, match="0003_read_it cannot be applied"):
            migrations.apply(db)


def test_a_union_cannot_gain_a_record_that_passes_for_another(folder):
    card, bank = {"owner": str, "number": (str, "")}, {"owner": str, "iban": str}
    folder.make(table(model(id=int, pay=model("Card", **card))))
    with pytest.raises(SchemaError, match="could be read as a Card"):
        folder.make(table(model(id=int, pay=model("Card", **card) | model("Bank", **bank))))
    tagged = model("Card", kind=(Literal["card"], "card"), **card) | model("Bank", kind=Literal["bank"], **bank)
    before, _ = folder.make(table(model(id=int, pay=tagged)))
    assert before == ['AddField("made", "pay.Card.kind", Literal["card"], missing="card")']


@pytest.mark.long
@pytest.mark.parametrize("tags", ["never", "from now on", "always"])
@pytest.mark.parametrize(
    ("old", "new", "answers"),
    [
        ({}, {"sender": (str, "")}, {}),
        ({"origin": str}, {"sender": str}, {"renames": {"made.sent.Mail.origin": "sender"}}),
        ({"subject": int}, {}, {"drops": ["made.sent.Mail.subject"]}),
        ({"sender": int}, {"sender": int | str}, {}),
    ],
)
def test_no_step_on_a_field_lets_one_record_of_a_union_pass_for_another(folder, old, new, answers, tags):
    def messages(of_mail, *, has_tags):
        mail, sms = ({"kind": (Literal[name], name)} if has_tags else {} for name in ("mail", "sms"))
        either = model("Mail", to=str, **mail, **of_mail) | model("Sms", to=str, sender=str, **sms)
        return table(model(id=int, sent=list[either]))

    folder.make(messages(old, has_tags=tags == "always"))
    if tags != "always":
        with pytest.raises(SchemaError, match="could be read as a"):
            folder.make(messages(new, has_tags=tags != "never"), **answers)
        folder.make(messages(old, has_tags=True))
    assert any(folder.make(messages(new, has_tags=True), **answers))


def test_the_rows_of_a_release_without_the_expiry_field_do_not_expire(folder):
    expiring = table({"until": datetime.datetime}, expires="until")
    folder.make(expiring)
    folder.make(table({}), drops=["made.until"])
    assert folder.applied["made"].fields["until"].fill == ("9999-01-01T00:00:00Z",)
    with pytest.raises(SchemaError, match="will all expire"):
        folder.make(expiring)


def test_notes_say_what_other_programs_will_notice(folder):
    folder.make(table({"n": int, "items": list[record(a=int)]}))
    owner = table({"n": int, "items": list[record(a=int, b=(int, 0))], "slug": (str, "")}, unique=[("n", "slug")])
    folder.make(owner, table({"n": int | None}), table({}, "made-here", prefix=b"dev/"))
    for note in ("cannot read it either", "cannot edit an element", "the old release too", "all environments"):
        assert note in folder.text.replace("\n    #", "")
