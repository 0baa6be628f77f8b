"""Which changes a comparison of two descriptions finds, and how the evidence of the store decides them."""

import dataclasses

from pytikv.model.description.matching import Matching
from pytikv.model.description.stored_form import parts_of
from pytikv.model.inferred.description.differences import differences, stopped_queries
from pytikv.model.inferred.description.evidence import Evidence, records_within
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.description.misreads import misreads
from pytikv.model.inferred.description.read_code import recoded_indexes
from tests.model.description.built import (
    BYTES,
    FLOAT,
    INT,
    NULL,
    TEXT,
    choice,
    described,
    either,
    field,
    indexes,
    many,
    nested,
    record,
    ref,
    required,
    union_of,
)

A, B = field("a", INT, 0), field("b", TEXT, "")
SECOND = {"version": 2, "upgrades": (1,)}


def changes(old, new, **evidence):
    return [f"{one.change.name} {one.name}".strip() for one in differences(old, new, Evidence(**evidence))]


def reasons(old, new, **evidence):
    return "\n".join(one.reason for one in differences(old, new, Evidence(**evidence)))


def typed(schema, **options):
    return described(required("a", schema), **options)


def listed(*names):
    return {"type": "array", "prefixItems": [INT] * len(names), "x-members": {one: at for at, one in enumerate(names)}}


# --- options of the table ---------------------------------------------------------------------------------------------


def test_each_option_has_its_change_and_none_if_it_stays():
    for old, new, wanted in [
        ({}, {"compress": True}, ["COMPRESSION_CHANGED"]),
        ({}, {"has_extras": True}, ["EXTRAS_CHANGED"]),
        ({}, {"version": 1}, ["VERSION_RAISED"]),
        ({}, {"expires": "a"}, ["EXPIRY_CHANGED a"]),
        ({"expires": "a"}, {}, ["EXPIRY_CHANGED a"]),
        ({"expires": "a"}, {"expires": "b"}, ["EXPIRY_MOVED b"]),
        ({}, {"revision": "a"}, ["REVISION_ADDED a"]),
        ({"revision": "a"}, {}, ["REVISION_REMOVED a"]),
        ({"ids": "old"}, {}, ["IDS_CHANGED"]),
        ({}, {"ids": "new"}, ["IDS_MOVED"]),
        ({}, {"renamed": {"older": "a"}}, ["FIELD_RENAMED a"]),
        ({}, {"groups": {"large": ("b",)}}, ["FIELD_MOVED b", "GROUP_CHANGED large"]),
    ]:
        assert changes(described(A, B, **old), described(A, B, **new)) == wanted
        assert changes(described(A, B, **new), described(A, B, **new)) == []


def test_a_reason_says_in_which_direction_an_option_has_changed():
    plain, grouped = described(A), described(A, groups={"large": ("a",)})
    assert "moves into the group 'large'" in reasons(plain, grouped)
    assert "moves out of the group 'large'" in reasons(grouped, plain)
    assert "came from the program" in reasons(plain, described(A, ids="new"))
    assert "came from the sequence 'old'" in reasons(described(ids="old"), described(ids="new"), has_rows=False)


def test_an_upgrade_may_go_once_all_rows_are_past_its_version():
    old, new = described(version=1, upgrades=(0,)), described(version=1)
    assert changes(old, new) == ["UPGRADE_NEEDED"]
    assert changes(old, new, oldest_version=1) == changes(old, new, has_all_rows=True) == ["UPGRADE_REMOVED"]
    assert changes(old, described()) == ["VERSION_LOWERED", "UPGRADE_REMOVED"]
    assert changes(new, new, memory=Memory(upgrades=frozenset([0])), oldest_version=1) == []
    assert "declare it as upgrade[1], with version=2" in reasons(new, old)


def test_an_index_is_replaced_only_if_no_other_serves_its_first_field():
    old, new = described(A, B, indexes=indexes(x="a b", y="a")), described(A, B, indexes=indexes(z="a id"))
    assert "replaces the index 'x'" in reasons(old, new, unbuilt={"z"})
    assert "name='x'" in reasons(old, new, unbuilt={"z"})
    assert changes(old, new) == ["INDEX_REMOVED x", "INDEX_REMOVED y", "INDEX_ADDED z"]
    kept = described(A, B, indexes=indexes(x="a b", z="a id"))
    assert changes(old, kept, unbuilt={"z"}) == ["INDEX_REMOVED y", "INDEX_ADDED z"]


def test_an_index_stops_queries_only_if_this_release_changes_or_abandons_it():
    def stopped(old, new, **evidence):
        return [one.change.name for one in stopped_queries(old, new, Evidence(**evidence))]

    plain, indexed, why = typed(INT), typed(INT, indexes=indexes(x="a")), {"x": "why"}
    for old in (None, plain, typed(TEXT, indexes=indexes(x="a"))):
        assert stopped(old, indexed, changed=why) == ["INDEX_CHANGED"]
    assert stopped(indexed, indexed, changed=why, blocked=why) == stopped(plain, plain, blocked=why) == []
    assert stopped(None, plain, blocked=why) == stopped(indexed, plain, blocked=why) == ["INDEX_ABANDONED"]


def test_a_rename_may_go_once_no_row_or_entry_needs_it():
    old, new = described(A, renamed={"first": "a", "second": "a"}), described(A)
    assert "only under the old name 'first'" in reasons(old, new)
    assert changes(old, new, is_rewritten=True) == changes(old, new, has_all_rows=True) == ["RENAME_REMOVED a"]
    assert "covering indexes" in reasons(old, new, has_all_rows=True, wrongly_covered={"a"})
    assert changes(described(field("first", INT, 0)), described(A, renamed={"first": "a"})) == ["FIELD_RENAMED a"]


# --- fields -----------------------------------------------------------------------------------------------------------


def test_a_new_field_may_replace_a_removed_one_whose_values_it_can_read():
    pair = {"type": "array", "prefixItems": [TEXT]}
    fitting = [(INT, FLOAT), (INT, {}), ({}, TEXT), (many(INT), many(FLOAT)), (many(INT), pair), (pair, many(INT))]
    fitting += [({"enum": [1, 2]}, {"enum": [2, 3]}), ({"enum": ["x", 1]}, TEXT), (INT, {"enum": [1]})]
    fitting += [(ref("Home"), {"type": "object"}), (either(INT, TEXT), TEXT)]
    others = [(FLOAT, INT), (TEXT, BYTES), (many(INT), many(TEXT)), ({"enum": [1]}, {"enum": [2]})]
    others += [(either(INT, NULL), either(TEXT, NULL)), (ref("Home"), INT), (many(INT), INT)]
    for old, new in fitting + others:
        found = changes(described(field("a", old)), described(field("b", new)))
        assert ("FIELD_REPLACED b" in found) == ((old, new) in fitting), (old, new)


def test_the_hint_at_a_rename_names_the_likeliest_field_and_the_remedy():
    wide = field("c", FLOAT)
    assert "renamed={'b': 'c'}" in reasons(described(A, field("b", FLOAT)), described(wide))
    assert "renamed={'a': 'c'}" in reasons(described(A, field("b")), described(wide))
    assert "cannot be read. If it was 'a'" in reasons(described(A), described(required("c")))
    assert "'home.a', which is gone, keep both fields" in reasons(nested(A), nested(wide), converted={"a"})
    assert "keep its number" in reasons(described(field("a", number=2)), described(field("c", number=3)))


def test_an_upgrade_may_move_a_field_to_another_stored_name_but_not_to_another_number():
    old, new = nested(A), nested(A._replace(stored_name="A"))
    assert "NUMBER_CHANGED home.a" in changes(old, new)
    assert changes(old, new, converted={"home"}) == ["FIELD_REMOVED home.a", "FIELD_ADDED home.a"]
    numbered = [described(field("a", number=number)) for number in (2, 3)]
    assert "NUMBER_CHANGED a" in changes(*numbered, converted={"a"})


def test_a_required_field_needs_an_upgrade_that_may_fill_it():
    old, new = nested(version=1), nested(required("a"), **SECOND)
    assert changes(old, new)[0] == changes(old, new, converted={"home"})[0] == "FIELD_ADDED home.a"
    assert changes(old, new, converted=())[0] == "REQUIRED_ADDED home.a"
    assert changes(old, nested(required("a"), changes={"1": ("id",)}, **SECOND))[0] == "REQUIRED_ADDED home.a"


def test_the_setting_for_extra_fields_may_change_if_no_row_has_one_that_a_release_forbids():
    safe, unsafe = ["EXTRAS_CHANGED home"], ["FIELD_FORBIDDEN home"]
    allows, ignores, forbids = (nested(A, extras=setting) for setting in (True, None, False))
    for other in (allows, forbids):
        assert changes(ignores, other) == changes(other, ignores) == safe
    assert changes(allows, forbids) == changes(forbids, allows) == unsafe
    assert changes(ignores, forbids, memory=Memory({"Home": frozenset("b")})) == unsafe
    assert changes(ignores, forbids, memory=Memory({"Home": frozenset("a")})) == safe
    assert changes(forbids, nested(extras=False)) == ["FIELD_FORBIDDEN home.a"]


def test_the_tag_of_the_class_must_stay():
    assert changes(described(), described(class_words={"x-tag": {"type": "Row"}})) == ["TYPE_CHANGED"]


def test_a_default_that_stands_for_absent_values_can_never_change():
    other = field("a", INT, 1)
    assert changes(described(A), described(other), has_all_rows=True) == ["DEFAULT_UNUSED a"]
    for old, new in [({"may_be_absent": True}, {}), ({}, {"may_be_absent": True}), ({"number": 2}, {"number": 2})]:
        pair = described(A._replace(**old)), described(other._replace(**new))
        assert (
            reasons(*pair, has_all_rows=True)
            == "its default was 0 and is now 1, and rows are written without the field"
        )
    absent = described(field("a", may_be_absent=True))
    assert changes(absent, typed(INT)) == changes(typed(INT), absent) == ["ABSENCE_CHANGED a"]
    assert changes(typed(INT, has_meanings=False), absent) == ["DEFAULT_ADDED a"]


def test_defaults_are_compared_at_any_depth():
    values = [None, [], [1], [1, 1], [2], {}, {"x": [1]}, {"x": [2]}, {"y": [1]}]
    for old in values:
        same = [new for new in values if not changes(described(field("a", {}, old)), described(field("a", {}, new)))]
        assert same == [old]


def test_a_computed_default_is_shown_by_the_end_of_its_fingerprint():
    old, new = (described(field("a", code={label: "0123456789"})) for label in ("factory", "default"))
    assert "was computed (fingerprint 456789) and is now not described" in reasons(old, new)


def test_what_an_earlier_version_could_not_describe_is_no_change():
    def after(old, new):
        return changes(described(old, has_meanings=False), described(new))

    generic = listed("x", "y") | {"x-generic": True}
    single = {"type": "array", "prefixItems": [INT]}
    for old, new in [({}, INT), (TEXT, TEXT | {"x-class": "Path"}), (single, generic), ({"enum": [1]}, choice(A=1))]:
        assert after(required("a", old), required("a", new)) == []
        assert changes(typed(old), typed(new)) != []
    assert after(required("a", single), required("a", listed("x", "y"))) == ["TYPE_CHANGED a"]
    assert after(field("a"), A) == []
    assert after(A, field("a")) == ["DEFAULT_CHANGED a"]
    assert after(field("a"), required("a")) == ["DEFAULT_UNUSED a"]
    assert after(A, required("a")) == changes(described(field("a")), typed(INT)) == ["DEFAULT_REMOVED a"]


# --- types ------------------------------------------------------------------------------------------------------------


def test_a_change_of_type_shows_both_types():
    by_text = {"type": "object", "additionalProperties": INT}
    for old, new, wanted in [
        (INT | {"x-protobuf": "sint32"}, either(TEXT | {"x-class": "Path"}, NULL), "sint32 and is now Path | None"),
        (by_text, by_text | {"x-keys": INT}, "dict[str, int] and is now dict[int, int]"),
        (many(INT), either(many(INT), many(TEXT)), "list[int] and is now list[int] | list[str]"),
        (INT, INT | {"x-limits": {"ge": 1}}, "constraints were none and are now ge=1"),
    ]:
        assert wanted in reasons(typed(old), typed(new))
    assert changes(typed(by_text), typed(by_text | {"x-keys": TEXT})) == []


def test_a_change_of_members_names_the_first_value_that_it_concerns():
    for old, new, change, text in [
        (choice(A=1, B=2), choice(B=1, A=2), "MEMBERS_MOVED", "value 1 was A and is now B"),
        (choice(A=1, X=1, B=2), choice(B=1, Y=1, A=2), "MEMBERS_MOVED", "value 1 was A and is now B"),
        (choice(A=1, B=2), choice(X=1, Y=2), "MEMBER_REPLACED", "value 1 was A and is now X"),
        (choice(A="a", B=2), choice(X="a", Y=2), "MEMBER_REPLACED", "value 2 was B and is now Y"),
        (choice(A=1, X=1), choice(X=1, Y=1), "MEMBER_RENAMED", "was A and is now X"),
        (choice(X=1, Y=1), choice(A=1, X=1), "MEMBER_RENAMED", "was X and is now A"),
        ({"enum": [1]}, choice(A=1), "MEMBER_RENAMED", "was without a name and is now A"),
        (choice(A=1), {"enum": [1]}, "MEMBER_RENAMED", "was A and is now without a name"),
        (INT, INT | {"x-members": {"READ": 1}}, "MEMBER_RENAMED", "only one release has names"),
        (choice(A=1, B=2, X=2), choice(A=1), "MEMBER_REMOVED", "no longer has B,"),
        ({"enum": [1]}, {"enum": [1, True]}, "MEMBER_ADDED", "now also has True,"),
        (listed("x", "y"), listed("y", "x"), "MEMBERS_MOVED", "keep the order"),
        (listed("x", "y"), listed("x", "z"), "MEMBER_REPLACED", "position 1 was y and is now z"),
        (listed("x"), listed("x", "y"), "TYPE_CHANGED", "tuple[int, int]"),
    ]:
        assert changes(typed(old), typed(new)) == [f"{change} a"]
        assert text in reasons(typed(old), typed(new))
    plain, with_alias = typed(choice(A=1)), typed(choice(A=1, X=1))
    assert changes(plain, with_alias) == changes(with_alias, plain) == []


def test_the_records_of_a_union_are_paired_by_tag_then_by_name_then_by_order():
    def pairs(old, new):
        return {one.old_name: one.new_name for one in Matching(old, new).records[1:]}

    cat, dog, plain = record(tag="cat"), record(tag="dog"), record()
    assert pairs(union_of(P=cat, Q=dog), union_of(P=dog, Q=cat)) == {"P": "Q", "Q": "P"}
    assert pairs(union_of(P=plain, Q=plain), union_of(Q=plain, P=plain)) == {"P": "P", "Q": "Q"}
    assert pairs(union_of(P=plain, Q=plain), union_of(Y=plain, X=plain)) == {"P": "Y", "Q": "X"}
    assert pairs(union_of(P=plain, Q=plain), union_of(X=plain)) == {}


def test_only_records_without_tags_can_be_taken_for_each_other():
    cat, dog = record(tag="cat"), record(tag="dog")
    assert changes(union_of(P=cat, Q=dog), union_of(Q=dog, P=record(A, tag="cat"))) == ["FIELD_ADDED pet.a"]
    old, new = union_of(P=record(), Q=dog), union_of(P=record(A), Q=dog)
    assert changes(old, new) == ["FIELD_ADDED pet.a", "CODE_CHANGED pet"]
    assert changes(new, old) == ["FIELD_REMOVED pet.a", "CODE_CHANGED pet"]
    assert changes(old, union_of(Q=dog, P=record())) == ["CODE_CHANGED pet"]


def test_a_record_is_compared_in_each_field_that_has_it_and_may_contain_itself():
    def tree(leaf):
        node = record(field("leaf", leaf), field("left", ref("Node")), field("right", ref("Node")))
        chain = {"type": "array", "prefixItems": [ref("Chain"), leaf]}
        fields = field("a", ref("Node")), field("b", ref("Node")), field("c", ref("Chain"))
        return described(*fields, definitions={"Node": node, "Chain": chain})

    assert changes(tree(INT), tree(TEXT)) == ["TYPE_CHANGED c", "TYPE_CHANGED a.leaf", "TYPE_CHANGED b.leaf"]


def test_the_records_within_a_value_are_found_through_lists_maps_and_unions():
    pets = union_of(Cat=record(field("toy", ref("Toy")), tag="cat"), Dog=record(tag="dog"), Toy=record())
    pet = either(ref("Cat"), ref("Dog"))
    for schema, value, wanted in [
        (pet, {"kind": "cat", "toy": {}}, ["Cat", "Toy"]),
        (pet, {"kind": "dog", "toy": {}}, ["Dog"]),
        (pet, {}, ["Cat", "Dog"]),
        (pet, [{}], []),
        (many(ref("Toy")), [{}, None, {}], ["Toy", "Toy"]),
        ({"prefixItems": [INT, ref("Toy")]}, [{}, {}, {}], ["Toy"]),
        ({"additionalProperties": ref("Toy")}, {"ball": {}}, ["Toy"]),
    ]:
        assert [name for name, _ in records_within(pets, schema, value)] == wanted


def test_other_code_concerns_the_indexes_that_may_read_its_values():
    held = indexes(home="home", id="id", computed="login")
    held |= {"partial": held["id"]._replace(is_partial=True), "covering": held["id"]._replace(covering=("home",))}
    code = {"validators": "1"}

    def release(leaf=A, words=(), **options):
        definitions = {"Home": record(field("door", ref("Door"))), "Door": record(leaf) | dict(words)}
        return described(field("home", ref("Home")), definitions=definitions, indexes=held, **options)

    for new in (
        release(A._replace(code=code)),
        release(field("a", INT | {"x-code": code})),
        release(A, {"x-code": code}),
    ):
        assert recoded_indexes(Matching(release(), new)) == held.keys() - {"id"}
        assert not recoded_indexes(Matching(release(has_meanings=False), new))
    assert recoded_indexes(Matching(release(), release(class_words={"x-code": code}))) == held.keys()
    assert not recoded_indexes(Matching(release(), release(A._replace(code={"factory": "1"}))))


# --- misreads ---------------------------------------------------------------------------------------------------------


def test_texts_and_bytes_are_confused_only_in_json_and_without_another_alternative():
    def found(old, new, **options):
        return [(one.path, one.is_described_as_bytes) for one in misreads(typed(old, **options), typed(new, **options))]

    assert found(either(TEXT, NULL), BYTES) == [(("a",), False)]
    assert found(many(BYTES), many(TEXT)) == [(("a",), True)]
    assert found(TEXT, BYTES, codec="msgpack") == found(either(TEXT, INT), BYTES) == found(TEXT, INT) == []


def test_a_misread_of_shards_has_both_numbers():
    assert misreads(described(), described(shards=2))[0].reason == "shards: none, now 2"
    assert misreads(described(shards=2), described())[0].reason == "shards: 2, now none"


def test_moved_members_are_excused_by_the_upgrade_of_a_release_in_between():
    old, new = typed(choice(A=1, B=2), version=1), typed(choice(B=1, A=2), version=3)
    assert [at for at in range(5) if not misreads(old, new, Memory(upgrades=frozenset([at])))] == [1, 2]


def test_rows_can_show_that_a_bare_function_converts_moved_members():
    def found(old, new, **options):
        pair = nested(field("a", old), version=1), nested(field("a", new), **SECOND, **options)
        return [(one.path, one.moved) for one in misreads(*pair, Memory(upgrades=frozenset([1])))]

    assert found(many(choice(A=1, B=2, C=3)), many(choice(B=1, A=2, C=3))) == [(("home", "a"), (1, 2))]
    assert found(listed("x", "y"), listed("y", "x")) == [(("home", "a"), ())]
    assert found(listed("x", "y"), listed("y", "x"), changes={"1": ("home",)}) == []


def test_two_fields_must_not_swap_their_stored_names():
    old, new = described(field("a"), field("b")), described(field("a", stored="b"), field("b", stored="a"))
    assert changes(old, new) == ["MEMBERS_MOVED a", "MEMBERS_MOVED b"]
    assert misreads(old, new)[0].reason == "stored name 'b': the field b, now a"


def test_a_misread_names_the_first_moved_member_also_after_fields_and_members_that_stay():
    old, new = (described(A, required("kind", one)) for one in (choice(X=0, A=1, B=2), choice(X=0, B=1, A=2)))
    (found,) = misreads(old, new)
    assert (found.reason, found.is_codec) == ("kind: the stored value 1 was A and is now B", False)


def test_an_upgrade_excuses_other_types_only_if_it_converts_the_rows_of_the_other_release():
    for stored, declared, is_misread in [
        (SECOND, {"version": 1}, False),
        ({"version": 2, "upgrades": (0,)}, {"version": 1}, True),
        (SECOND, SECOND, True),
        ({"version": 1}, {"version": 2}, False),
    ]:
        assert bool(misreads(typed(TEXT, **stored), typed(BYTES, **declared))) == is_misread


def test_a_field_that_takes_the_name_of_a_removed_one_is_no_swap():
    one, two = described(field("a", stored="x")), described(field("b", stored="x"), field("a", stored="y"))
    assert misreads(one, two) == misreads(two, one) == []


def test_messages_are_misread_only_if_the_form_on_the_wire_differs():
    def found(*kinds):
        pair = [described(field("a", INT | {"x-protobuf": kind}, number=2), codec="protobuf") for kind in kinds]
        return [(one.reason, one.path) for one in misreads(*pair)]

    assert found("int32", "bool") == found("fixed32", "sfixed32") == []
    assert found("int32", "sint32") == [("type of a: varint, now zigzag", ())]


def test_only_an_upgrade_that_both_releases_know_can_have_other_code():
    first, second = (described(code={"upgrade 1": text}, **SECOND) for text in "12")
    assert changes(first, second) == ["CODE_CHANGED"]
    assert changes(described(version=1), first) == ["VERSION_RAISED", "UPGRADE_ADDED"]
    assert changes(first, described(version=2), oldest_version=2) == ["UPGRADE_REMOVED"]


def test_another_key_is_shown_with_its_directions():
    old = described(A)
    new = dataclasses.replace(old, key=parts_of(["-a", "id"]))
    assert "the key was id and is now Desc(a), id" in reasons(old, new)


def test_a_computed_default_has_the_advice_that_stores_it():
    computed = field("a", code={"factory": "1"})
    old, raised = described(version=1), described(computed, **SECOND)
    assert "backfill the field" in reasons(old, described(computed, version=1))
    assert "apply stores it" in reasons(old, raised)
    for evidence in ({"converted": {"a"}}, {"has_rows": False}):
        assert "COMPUTED_ADDED a" not in changes(old, raised, **evidence)


def test_an_update_can_add_a_record_unless_all_fields_around_it_are_required():
    definitions = {"Home": record(required("door", ref("Door"))), "Door": record()}
    for home, wanted in [
        (required("home", ref("Home")), False),
        (field("home", ref("Home")), True),
        (required("home", many(ref("Home"))), True),
    ]:
        table = described(home, definitions=definitions)
        assert [one.may_be_added for one in Matching(table, table).records] == [False, wanted, wanted]


def test_a_nested_default_is_in_use_while_rows_lack_the_computed_field_around_it():
    def release(default):
        fields = field("home", ref("Home"), code={"factory": "1"}), field("b", code={"factory": "1"})
        return described(*fields, definitions={"Home": record(field("a", INT, default))})

    for lacking, wanted in [("home", "DEFAULT_CHANGED"), ("b", "DEFAULT_UNUSED")]:
        assert changes(release(0), release(1), has_all_rows=True, lacking={("", lacking)}) == [f"{wanted} home.a"]


def test_stored_values_of_a_new_field_get_a_note_unless_a_writer_has_announced_it():
    old, new, present = described(), described(A), {("", "a")}
    assert changes(old, new, present=present) == ["FIELD_ADDED a", "VALUES_FOUND a"]
    announced = Memory(undescribed={"": frozenset("a")})
    assert (
        changes(old, new, present=present, memory=announced)
        == changes(old, new, unconverted={"a"})
        == ["FIELD_ADDED a"]
    )


def test_an_earlier_description_is_compared_without_code_and_constraints():
    code = {"validators": "1"}
    new = described(required("a", INT | {"x-limits": {"ge": 0}}, code=code), class_words={"x-code": code})
    assert changes(typed(INT), new) == ["LIMIT_CHANGED a", "READING_CHANGED a", "READING_CHANGED"]
    assert changes(typed(INT, has_meanings=False), new) == []
    assert changes(typed(TEXT, has_meanings=False), typed(either(TEXT, TEXT | {"x-class": "Path"}))) == []


def test_members_whose_values_are_tuples_are_no_positions():
    def release(**members):
        return typed({"type": "array", "prefixItems": [INT], "x-members": members})

    assert changes(release(A=[1]), release(A=[1], B=[2])) == ["MEMBER_ADDED a"]
