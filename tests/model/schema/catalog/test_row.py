"""The catalog row as data: its JSON, the forms of indexes, and what it demands of a declaration."""

import enum
import json
from typing import Any

import pytest

from pytikv.model import Desc, Index, SchemaError
from pytikv.model.schema.catalog import groups
from pytikv.model.schema.catalog.index_forms import difference, widened
from pytikv.model.schema.catalog.row import CatalogRow, is_catalog
from tests.support.table_parts import catalog_of
from tests.support.user_releases import NAME, release


def row_of(**members):
    return CatalogRow.decode(json.dumps({"indexes": {}, **members}).encode())


def declaration(*fields, **options):
    return catalog_of(release(*fields, **options)).declaration


def test_a_row_keeps_its_bytes_and_the_members_of_later_releases():
    memory = {"retired": {"": ["a", "b"], "Home": ["#3"]}, "upgrades": [1, 8], "undescribed": {"": ["c"]}}
    memory |= {"ignores_expiry": True, "writers": ["1", "2"], "recoded": ["x"], "unrepaired": ["y"]}
    memory |= {"members": {".a.A": {"B": [2]}}, "former_members": {".a.A": {"C": 3}}}
    memory |= {"upgrade_code": {"upgrade 1": "ab"}, "reshaped": 0}
    held = {"indexes": {"x": "ready"}, "since": {"@12": 5}, "work": {"build y": "00ff"}, "rows": {}, "forms": {}}
    held |= {"versions": {"12": "ready"}, "noted": {"12": 0}, "description": "ab", "memory": memory, "later": [1]}
    row = row_of(**held)
    assert row.encode() == json.dumps(held).encode()
    assert (row.stored_memory, row.work) == (memory, {"build y": b"\0\xff"})
    assert json.loads(row_of().encode()).keys() == {"indexes", "since", "work", "rows", "forms"}


def test_other_values_are_no_catalog_rows():
    assert is_catalog(b'{"indexes": {}}')
    for value in (None, b"{}", b'{"indexes"', b'{"indexes": 1}', b'{"indexes": {}, "work": 1}'):
        assert not is_catalog(value)


def test_a_version_mark_counts_from_the_moment_at_which_it_was_complete():
    row = row_of(versions={"1": "ready", "2": "ready", "3": "building"}, since={"@2": 10})
    assert [row.oldest_version(moment) for moment in (0, 9, 10)] == [1, 1, 2]
    assert row_of().oldest_version(10) == row_of(indexes={"x": "ready"}).oldest_version(10) == 0


def test_each_period_of_an_index_has_its_own_beginning():
    row = row_of(indexes={"x": "ready"}, since={"x": 1}, outdated={"x": "why"}, forms={"x": {}}, upgraded={"x": 1})
    assert [row.enter("x", "leaving", now) for now in (5, 6)] == [5, 5]
    assert (row.since, row.outdated) == ({}, {"x": "why"})
    assert (row.enter("x", "building", 7), row.outdated) == (7, {})
    assert [row.is_in("x", *period) for period in [("building", 7), ("building", 5), ("leaving", 7)]] == [
        True,
        False,
        False,
    ]
    row.forget("x")
    assert row == row_of()


def test_a_group_is_unsettled_until_all_programs_know_all_its_fields():
    declared = {"a": {"x"}, "b": {"y"}}
    form = groups.announced({}, declared)
    assert groups.unsettled(form, declared) == {"a", "b"}
    assert groups.unsettled(groups.settled(form, ["a"]), declared) == {"b"}
    form = groups.settled(form, declared)
    assert form == {"groups": {"a": ["x"], "b": ["y"]}}
    assert groups.announced(form, {"a": {"z"}}) == {"groups": {"a": ["x", "z"], "b": ["y"]}, "new_groups": ["a"]}


# --- forms ------------------------------------------------------------------------------------------------------------


def test_a_form_has_the_types_that_values_have_in_keys():
    hints = {"a": float | None, "b": enum.Enum("Kind", {"A": "a"}) | int, "c": Any, "d": bool}
    forms = declaration(*hints.items(), index=[Index("a", Desc("b"), "c", "d", name="x")]).forms
    assert (forms["x"]["fields"], forms["x"]["types"]) == (
        ["a", "-b", "c", "d"],
        ["float", "integer|text", "", "boolean"],
    )


def test_a_form_has_the_position_and_the_types_of_elements():
    hints = {"a": tuple[int, ...] | None, "b": dict[str, int], "c": tuple[int, str], "d": list, "e": list[Any]}
    forms = declaration(*hints.items(), index=[Index("id", name, each=name, name=name) for name in hints]).forms
    assert [form.get("element_types") for form in forms.values()] == ["integer", "text", "integer|text", None, None]
    assert forms["a"]["elements"] == 2


def test_forms_differ_unless_a_field_was_renamed_or_their_types_overlap():
    for stored, declared, wanted in [
        ({"fields": ["a", "-gone"]}, {"fields": ["a", "-b"]}, ""),
        ({"fields": ["-gone"]}, {"fields": ["b"]}, "fields: -gone, now b"),
        ({"fields": ["a"]}, {"fields": ["b"]}, "fields: a, now b"),
        ({"fields": ["a"]}, {"fields": ["a", "b"]}, "fields: a, now a, b"),
        ({"fields": ["gone"], "names": [["gone"]]}, {"fields": ["b"], "names": [["b"]]}, "fields: gone, now b"),
        ({"types": ["integer|text", ""]}, {"types": ["text", "date"]}, ""),
        ({"types": ["text"]}, {"types": ["date"]}, "types: text, now date"),
        ({}, {"shards": 2}, "shards: none, now 2"),
        ({"element_types": "text"}, {}, ""),
        ({"element_types": "text"}, {"element_types": "date"}, "element types: text, now date"),
        ({"covers": ["a"]}, {"covers": ["b"]}, "covers: a, now b"),
        ({"covers": ["a", "first"]}, {"covers": ["a", "b"], "cover_names": [["a"], ["b"]]}, ""),
        ({"covers": ["gone"]}, {"covers": ["b"], "cover_names": [["b"]]}, "covers: gone, now b"),
        ({"covers": ["gone"]}, {"covers": ["b"], "cover_names": [["#2", "b"]]}, ""),
        (
            {"covers": ["gone"], "cover_names": [["#3"]]},
            {"covers": ["b"], "cover_names": [["#2"]]},
            "covers: gone, now b",
        ),
    ]:
        assert difference(stored, declared, {"a", "b"}.__contains__, {"first": "second", "second": "b"}) == wanted


def test_a_form_collects_the_names_and_types_of_all_declarations():
    for stored, declared, added in [
        ({"fields": ["-a"]}, {"names": [["a", "b"]], "elements": 1}, {"names": [["a", "b"]], "elements": 1}),
        ({"fields": ["a"], "names": [["a", "b"]]}, {"names": [["b", "c"]]}, {"names": [["a", "b", "c"]]}),
        ({"fields": ["a"]}, {"names": [["b"]]}, {}),
        ({"covers": ["a", "x"]}, {"cover_names": [["a", "b"], ["x"]]}, {"cover_names": [["a", "b"], ["x"]]}),
        ({"covers": ["a"]}, {"cover_names": [["b"]]}, {}),
        ({"types": ["text", "", "date"]}, {"types": ["date|text", "date", ""]}, {"types": ["date|text", "", ""]}),
        ({"types": ["text"]}, {}, {}),
        ({"element_types": "text"}, {"element_types": "date|text"}, {"element_types": "date|text"}),
    ]:
        assert widened(stored, declared) == stored | added


# --- duties -----------------------------------------------------------------------------------------------------------


def test_a_writer_says_why_it_cannot_maintain_an_undeclared_index():
    def write_plan(writer, form):
        return writer.write_plan(row_of(indexes={"x": "leaving"}, forms={"x": form}))

    writer = declaration(("tags", list[str]), ("anything", list), NAME)
    of_name = {"fields": ["name"], "types": ["text"]}
    of_tags = {"fields": ["tags", "id"], "types": ["", "integer"], "each": True}
    for form, wanted in [
        ({}, "does not describe it"),
        (of_name | {"partial": True}, "a condition or a property"),
        (of_name | {"computed": True}, "a condition or a property"),
        (of_name | {"covers": ["age"]}, "no field 'age'"),
        (of_name | {"covers": ["tags"]}, "covers a nested field"),
        (of_name | {"types": ["date"]}, "types are date, and those in the writer's class text"),
        (of_name | {"types": [""]}, "its types are"),
        (of_tags, "which of its fields is the list"),
        (of_tags | {"elements": 1, "element_types": "date"}, "elements have the type date"),
    ]:
        assert wanted in write_plan(writer, form).blocked["x"]
    assert (
        "text keys do not support"
        in write_plan(declaration(("photo", bytes), keys="text"), {"fields": ["photo"]}).blocked["x"]
    )

    untyped = {"fields": ["anything"], "types": [""], "each": True, "element_types": "date"}
    for form, each in [(of_name, None), (of_tags | {"elements": 1}, "tags"), (untyped, "anything")]:
        assert write_plan(writer, form).layout.schema.indexes["x"].each == each


def test_only_a_lower_version_cannot_keep_a_mark():
    writer = declaration(version=2)
    own, later = (writer.write_plan(row_of(versions={version: "ready"})) for version in "23")
    assert (own.blocked, later.blocked) == ({}, {"@3": "its version is 2"})


def test_writes_fulfil_a_later_write_plan_unless_it_demands_more():
    writer, ready = declaration(NAME, unique=["name"]), {"indexes": {"name": "ready"}}
    first, rows = writer.write_plan(row_of(**ready)), writer.rows
    for members in [
        {"indexes": {"name": "building"}},
        {"indexes": {"x": "ready"}, "forms": {"x": rows}},
        {"versions": {"2": "building"}},
        {"rows": rows | {"shards": 2}},
        {"rows": rows | {"groups": {"large": ["photo"]}}},
    ]:
        later = writer.write_plan(row_of(**ready | members))
        assert (first.covers(later), later.covers(first)) == (False, True), members
    assert first.covers(first)
    assert first.covers(writer.write_plan(row_of()))


def test_a_writer_knows_the_names_that_other_releases_use_for_its_fields():
    writer, row = declaration(NAME), row_of(renamed={"login": "name", "name": "legal", "id": "name"})
    assert writer.renames(row) == {"login": "name"}
    writer.note(row)
    assert row.renamed == {"login": "name", "name": "legal"}


def test_the_marks_of_a_declaration_are_its_version_and_that_of_its_last_upgrade():
    for options, wanted in [
        ({"version": 0}, []),
        ({"version": 1}, ["@1"]),
        ({"version": 3, "upgrade": {0: dict}}, ["@1", "@3"]),
        ({"keys": "text"}, []),
    ]:
        assert declaration(**options).marks == wanted


def test_a_copy_cannot_declare_an_index_whose_keys_belong_to_the_original():
    row = row_of(foreign={"age": "person", "name": "person"})
    assert not declaration(NAME).write_plan(row).blocked
    with pytest.raises(SchemaError, match="copy of table 'person', which owns the text keys of index 'name'"):
        declaration(NAME, index=["name"]).write_plan(row)


def test_a_lacking_group_is_named_with_a_field_that_the_class_has():
    rows = {"groups": {"large": ["a", "b", "c", "d"]}}
    assert "the field 'c' is in the group 'large'" in groups.lacking_group(rows, {}, set("abc"))
    assert groups.lacking_group(rows, {}, {"x"}) == groups.lacking_group(rows, {"large": set()}, {"a"}) == ""


def test_a_form_has_no_member_for_what_an_index_lacks():
    members = {"login": property(str)}
    forms = declaration(NAME, members=members, index=["name", "login", Index("id", "name", name="all")]).forms
    assert forms["name"] == {"fields": ["name"], "types": ["text"], "names": [["name"]]}
    assert forms["login"] == {"fields": ["login"], "types": [""], "computed": True}
    assert "computed" not in forms["all"]
