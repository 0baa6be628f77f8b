"""The writes of a protobuf class that has only some fields of its table's schema."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.model import CheckViolation, RowError, StaleRow
from pytikv.model.binding.message_merging import Merger
from pytikv.model.records import wire
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.fit import fit
from tests.model.binding.messages.releases import Releases

PARTS = "Part one = 2; map<int32, Part> named = 3; repeated Part many = 4"


@pytest.fixture
def parts(releases):
    """The table with all fields, and one whose nested message lacks `b`."""
    whole = releases.deploy(releases.table(PARTS, Part="string a = 1; string b = 2; int32 id = 3"))
    return whole, releases.table(PARTS, Part="string a = 1; int32 id = 3")


def test_a_put_keeps_a_field_that_only_another_language_knows(db, releases):
    users = releases.deploy(releases.table("string name = 2"))
    releases.store(users, 1, b"\x08\x01\x98\x06\x07")
    users.put(db, users.cls(id=1, name="a"))
    assert releases.stored(users, 1) == b"\x08\x01\x12\x01a\x98\x06\x07"


def test_a_put_does_not_bring_back_the_omitted_values_that_its_record_was_read_with(db, releases):
    whole, view = releases.deploy(releases.table("int32 a = 2; int32 b = 3", index=["a"])), releases.table("")
    whole.put(db, whole.cls(id=1, a=1, b=1))
    stale = view.get(db, 1)
    whole.update(db, 1, a=2, b=0)
    view.put(db, stale)
    assert whole.get(db, 1) == whole.cls(id=1, a=2)
    assert whole.check(db).is_sound


def test_a_batch_keeps_omitted_fields(db, releases):
    whole, view = releases.deploy(releases.table("int32 a = 2; int32 b = 3")), releases.table("int32 a = 2")
    whole.put(db, whole.cls(id=1, b=1))
    with db.batch() as batch:
        batch.put(view, view.cls(id=1, a=5))
        batch.put(view, view.cls(id=2, a=6))
    assert whole.select().all(db) == [whole.cls(id=1, a=5, b=1), whole.cls(id=2, a=6)]


def test_a_put_replaces_a_damaged_row(db, releases):
    users = releases.deploy(releases.table("string name = 2"))
    releases.store(users, 1, b"\x08\x01\x12\x7f")
    assert not users.check(db).is_sound
    users.put(db, users.cls(id=1))
    assert releases.stored(users, 1) == b"\x08\x01"


@pytest.mark.parametrize("call", ["put", "update"])
def test_nested_messages_keep_their_omitted_fields(db, parts, call):
    whole, view = parts
    many = [{"a": "same", "b": "3"}, {"a": "old", "b": "4", "id": 7}]
    named = {key: whole.cls(one={"b": "2"}).one for key in (0, 1)}
    whole.put(db, whole.cls(id=1, one={"b": "1"}, named=named, many=many))
    part = view.cls(one={"a": "new"}).one
    values = {"one": part, "named": {0: part, 2: part}, "many": [{"a": "new", "id": 7}, {"a": "same"}, part]}
    view.put(db, view.cls(id=1, **values)) if call == "put" else view.update(db, 1, **values)
    row = whole.get(db, 1)
    assert (row.one.a, row.one.b) == ("new", "1")
    assert {key: one.b for key, one in row.named.items()} == {0: "2", 2: ""}
    assert [(one.a, one.b) for one in row.many] == [("new", "4"), ("same", "3"), ("new", "")]


def test_an_element_without_an_id_can_be_edited_or_removed_but_not_replaced(db, parts):
    whole, view = parts
    whole.put(db, whole.cls(id=1, many=[{"a": "x", "b": "1"}, {"a": "y", "b": "2"}]))
    with pytest.raises(RowError, match="their values would be lost") as raised:
        view.put(db, view.cls(id=1, many=[{"a": "z"}, {"a": "y"}]))
    assert raised.value.field == "many"
    row = view.get(db, 1)
    row.many[0].a = "z"
    row.many.add(a="added")
    view.put(db, row)
    assert [(one.a, one.b) for one in whole.get(db, 1).many] == [("z", "1"), ("y", "2"), ("added", "")]
    view.update(db, 1, many=[{"a": "y"}])
    assert [(one.a, one.b) for one in whole.get(db, 1).many] == [("y", "2")]


@pytest.mark.parametrize("call", ["put", "update"])
def test_setting_a_member_of_a_oneof_clears_one_that_the_class_omits(db, releases, call):
    whole = releases.deploy(releases.table("oneof how string mail = 2; oneof how string phone = 3", unique=["phone"]))
    view = releases.table("oneof how string mail = 2")
    whole.put(db, whole.cls(id=1, phone="1"))
    view.put(db, view.cls(id=1))
    assert whole.by(db, phone="1").id == 1
    view.put(db, view.cls(id=1, mail="x")) if call == "put" else view.update(db, 1, mail="x")
    assert whole.get(db, 1) == whole.cls(id=1, mail="x")
    assert whole.by(db, phone="1") is None
    assert whole.check(db).is_sound


def test_a_check_on_an_omitted_field_binds_the_class(db, releases):
    rule = lambda c: {"checks": {"limit": c.used <= c.limit}}  # noqa: E731
    whole = releases.deploy(releases.table("int32 used = 2; int32 limit = 3", rule))
    view = releases.table("int32 used = 2")
    whole.put(db, whole.cls(id=1, limit=5))
    view.put(db, view.cls(id=1, used=5))
    for row in (view.cls(id=1, used=6), view.cls(id=2, used=1)):
        with pytest.raises(CheckViolation):
            view.put(db, row)


@pytest.mark.parametrize("has_fields", [False, True])
def test_every_writer_raises_the_revision_and_sets_the_time(db, releases, has_fields):
    stamps = "int32 version = 3; google.protobuf.Timestamp at = 4"
    whole = releases.deploy(releases.table(f"int32 n = 2; {stamps}", revision="version", updated="at"))
    view = releases.table(f"int32 n = 2; {stamps if has_fields else ''}")
    view.put(db, view.cls(id=1))
    first = whole.get(db, 1)
    view.update(db, 1, n=1)
    second = whole.get(db, 1)
    assert (first.version, second.version, second.n) == (1, 2, 1)
    assert 0 < first.at.ToMilliseconds() <= second.at.ToMilliseconds()
    with pytest.raises(StaleRow):
        whole.put(db, first)


@pytest.mark.parametrize("compress", [False, True])
def test_fields_stay_in_their_groups(db, tuples, compress):
    groups = {"large": ["photo", "note"], "other": ["cv"]}
    fields = "string name = 2; bytes photo = 3; string note = 4; string cv = 5"
    whole = tuples.deploy(tuples.table(fields, groups=groups, compress=compress))
    view = tuples.table("string name = 2; string note = 4", groups={"large": ["note"]}, compress=compress)
    whole.put(db, whole.cls(id=1, name="a", photo=b"p" * 500, note="n", cv="c"))
    view.put(db, view.cls(id=1, name="b", note="m"))
    view.update(db, 1, note="o")
    assert whole.get(db, 1) == whole.cls(id=1, name="b", photo=b"p" * 500, note="o", cv="c")
    assert tuples.stored(whole, 1) == whole.cls(id=1, name="b").SerializeToString()
    tuples.deploy(view, drops=["user.photo", "user.cv"])
    assert view.get(db, 1) == view.cls(id=1, name="b", note="o")


# --- generated messages -----------------------------------------------------------------------------------------------

TREE = "string a = 1; map<int32, Node> named = 3; Node one = 4"
WHOLE, VIEW = (
    Releases(None, ".", "tuple").table("Node root = 2", name="protobuf-tree", Node=one)
    for one in (TREE + "; sint64 b = 2", TREE)
)


def trees(**fields):
    def branch(nodes):
        named = st.dictionaries(st.integers(-1, 1), nodes, max_size=2)
        return st.fixed_dictionaries({}, optional={**fields, "named": named, "one": nodes})

    return st.recursive(st.fixed_dictionaries({}, optional=fields), branch, max_leaves=6)


def serialized(table, tree):
    def fill(node, members):
        node.SetInParent()
        for name, value in members.items():
            if name == "named":
                for key, one in value.items():
                    fill(node.named[key], one)
            elif name == "one":
                fill(node.one, value)
            else:
                setattr(node, name, value)

    row = table.cls()
    fill(row.root, tree)
    return row.SerializeToString()


def with_b_of(old, new):
    merged = {**new, "b": old.get("b", 0)}
    if "one" in new:
        merged["one"] = with_b_of(old.get("one", {}), new["one"])
    merged["named"] = {k: with_b_of(old.get("named", {}).get(k, {}), one) for k, one in new.get("named", {}).items()}
    return merged


@given(trees(a=st.text(max_size=2), b=st.integers(-(2**40), 2**40)), trees(a=st.text(max_size=2)))
def test_a_write_replaces_exactly_the_fields_of_its_class(old, new):
    merger = Merger(fit(schema_of(VIEW), schema_of(WHOLE)).record, VIEW.cls.DESCRIPTOR, {})
    body = merger.body(serialized(WHOLE, old), serialized(VIEW, new))
    assert WHOLE.cls.FromString(body) == WHOLE.cls.FromString(serialized(WHOLE, with_b_of(old, new)))


@given(st.binary(max_size=12) | st.sampled_from([b"\x0b\x13\x08\x01\x14\x0c\x10\x02", b"\x0d1234\x0912345678"]))
def test_any_bytes_are_split_without_loss_or_refused(body):
    try:
        fields = wire.split(body)
    except ValueError:
        return
    assert sorted(wire.join(fields)) == sorted(body)
