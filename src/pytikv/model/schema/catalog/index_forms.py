"""Compute and compare forms: the catalog's record of how the keys of rows and indexes are built. No I/O.

Index entries match only the definition that they were written for. If a field becomes unique or a float becomes a
Decimal, the index keeps its name, but queries would not find the old entries. So the catalog stores a form for the rows
and for each index, and compares later declarations with it. `Index("city", Desc("age"))` has this one:

    {"fields": ["city", "-age"], "types": ["text", "integer"], "names": [["city"], ["age"]]}

A field counts as renamed if the class no longer has the old name, and both names share a stored name or a protobuf
number, as far as these are known. A function in `where` cannot be compared, so a change of it goes unnoticed here.
"""

import dataclasses
import enum
import typing
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.model.errors import SchemaError
from pytikv.model.expressions.evaluation import holds_without_none
from pytikv.model.expressions.expression_json import FORMAT, from_json, to_json
from pytikv.model.expressions.nodes import Expression
from pytikv.model.records.classes import Records
from pytikv.model.records.fields import classes_of, is_flat
from pytikv.model.records.hints import arms_but_none, class_of
from pytikv.model.records.renames import names_for
from pytikv.model.records.scalars import SCALARS
from pytikv.model.records.terms import Term, as_field
from pytikv.model.schema.definition.stored_description import part_texts, parts_of, without_empty
from pytikv.model.storage.table_schema import DeclaredTable, IndexSchema, Part
from pytikv.model.storage.text_layout import check_text

IndexForm = Mapping[str, Any]
"""A JSON object. Members with a default value (false, 0 or an empty list) are omitted."""

_TYPES: Final = {scalar.cls: scalar.key_name for scalar in SCALARS} | {tuple: "tuple"}
"""Maps a Python class to the name of its type in keys. Subclasses come before their base classes."""


def row_form(schema: DeclaredTable, records: Records[Any], renamed: Mapping[str, str]) -> IndexForm:
    """Return the form of a table's row keys: their fields, types and shards. It has no field groups yet."""
    names = [names_of(field, records, renamed) for field in schema.key_fields]
    return without_empty({**_parts(schema, schema.key, records), "shards": schema.shards, "names": names})


def index_form(
    schema: DeclaredTable, index: IndexSchema, records: Records[Any], renamed: Mapping[str, str]
) -> IndexForm:
    """Return the form of an index."""
    is_computed = not records.fields.keys() >= set(index.fields)
    covers = sorted(index.covering)
    elements = _element_classes(schema, index.each, records)
    return without_empty(
        {
            **_parts(schema, index.parts, records),
            "unique": index.is_unique,
            "covers": covers,
            "cover_names": [names_of(field, records, renamed) for field in covers],
            "each": index.each is not None,
            "partial": index.where is not None,
            "elements": index.each is not None and index.fields.index(index.each) + 1,
            "element_types": "|".join(key_types(elements)),
            "computed": is_computed,
            "names": _names_of_parts(index, records, renamed),
            **_expression_members(index, records, renamed),
        }
    )


def _names_of_parts(index: IndexSchema, records: Records[Any], renamed: Mapping[str, str]) -> list[list[str]]:
    """Return all known names for each part of `index`, or an empty list if a part is a property."""
    found = []
    for term in map(Term.parse, index.fields):
        if term.field not in records.fields:
            return []
        found.append([term.renamed({term.field: name}).text for name in names_of(term.field, records, renamed)])
    return found


def _expression_members(index: IndexSchema, records: Records[Any], renamed: Mapping[str, str]) -> IndexForm:
    if not index.has_expressions:
        return {}
    inputs = {Term(term.field, term.members) for term in index.terms if term.field in records.fields}
    names = {term.field: names_of(term.field, records, renamed) for term in inputs}
    types = {term.text: _input_types(term.text, records) for term in inputs}
    return members(index.condition, names, types, runs_code=index.runs_code(records.fields))


def _input_types(name: str, records: Records[Any]) -> str:
    """Return the key types of the field or nested value `name`: `text`, `[text]` for a list, or "" if unknown."""
    if types := key_types(records.classes_of(name)):
        return "|".join(types)
    return "|".join(f"[{one}]" for one in key_types(records.type_of(name).element(is_computed=False).classes))


def names_of(field: str, records: Records[Any], renamed: Mapping[str, str]) -> list[str]:
    """Return the current, former and serialized names of `field`. For protobuf, add its number, such as `#3`."""
    names = {records.wire_names.get(field, field), *names_for(field, renamed)}
    if field in records.field_numbers:
        names.add(f"#{records.field_numbers[field]}")
    return sorted(names)


def _element_classes(schema: DeclaredTable, each: str | None, records: Records[Any]) -> list[type]:
    """Return the classes of the elements of the list field `each`. `object` stands for an unknown class."""
    field = None if each is None or schema.is_text else records.part(each)
    if field is None:
        return [object]
    classes: list[type] = []
    for arm in arms_but_none(field.hint):
        hints = [hint for hint in typing.get_args(arm) if hint is not ...]
        unknown = Any if issubclass(class_of(arm) or list, Iterable) else arm
        # The elements of a dict are its keys.
        for hint in (hints[:1] if class_of(arm) is dict else hints) or [unknown]:
            classes += classes_of(hint) or [object]
    return classes


def described_index(
    name: str, form: IndexForm | None, schema: DeclaredTable, records: Records[Any], renamed: Mapping[str, str]
) -> IndexSchema | str:
    """Rebuild an undeclared index from its stored `form`, or return why the class cannot compute its entries."""
    if not form:
        return "the catalog does not describe it"
    definition = _definition(form, records, renamed)
    if isinstance(definition, str):
        return definition
    parts, where = definition
    covering = tuple(renamed.get(one, one) for one in form.get("covers", ()))
    for field in (*(Term.parse(part.field).field for part in parts), *covering):
        if field not in records.fields:
            return f"the writer's class has no field {field!r}"
    if not all(is_flat(records.fields[field].hint) for field in covering):
        return "it covers a nested field"  # this class may know only a part of the value
    elements = form.get("elements", len(parts) == 1)
    if form.get("each") and not elements:
        return "the catalog does not say which of its fields is the list in each="
    each = parts[elements - 1].field if form.get("each") else None
    index = IndexSchema(name, parts, bool(form.get("unique")), covering, where, each)
    stored, own = form.get("types", []), _parts(schema, parts, records).get("types", [])
    if list(map(bool, stored)) != list(map(bool, own)) or not _fits("types", stored, own, records.fields.__contains__):
        return f"its types are {_shown(stored)}, and those in the writer's class {_shown(own)}"
    if not _elements_fit(form.get("element_types", ""), _element_classes(schema, each, records)):
        return f"its elements have the type {form['element_types']}, and another one in the writer's class"
    if schema.is_text:
        try:
            check_text(dataclasses.replace(schema, indexes={name: index}), records)
        except SchemaError:
            return "its fields have types in the writer's class that text keys do not support"
    return index


def _definition(
    form: IndexForm, records: Records[Any], renamed: Mapping[str, str]
) -> tuple[tuple[Part, ...], Expression | None] | str:
    """Return the key parts and the condition of the stored index `form`, using the field names of the class.

    If the class cannot compute them, return the reason as a string.
    """
    if "expressions" not in form:
        if form.get("partial") or form.get("computed"):
            return "it has a condition or a property"
        parts = parts_of(form["fields"])
        return tuple(part._replace(field=as_field(renamed.get(part.field, part.field))) for part in parts), None

    stored = translated(form, {name: names_of(name, records, renamed) for name in records.fields}, {})
    if isinstance(stored, str):
        return stored
    if stored.runs_code:
        return "it has a condition or a property"
    for name in stored.term_texts():
        if records.part(name) is None:
            return f"the writer's class has no value {name}"
    for name, types in stored.types.items():
        own = _input_types(name, records)
        if not types_agree(types, own):
            return f"{name} has the type {types or 'unknown'}, and in the writer's class {own or 'an unknown one'}"
    return stored.parts, stored.condition


def _elements_fit(stored: str, classes: Sequence[type]) -> bool:
    """Return True if elements of `classes` may have one of the `stored` key types, or if either side is unknown."""
    if not stored or object in classes:
        return True
    return not set(stored.split("|")).isdisjoint(key_types(classes))


def _parts(schema: DeclaredTable, parts: Sequence[Part], records: Records[Any]) -> dict[str, Any]:
    fields = part_texts(parts)
    if schema.is_text:
        return {"fields": fields}  # in text keys, values of all types are text
    return {"fields": fields, "types": ["|".join(key_types(records.classes_of(part.field))) for part in parts]}


def key_types(classes: Iterable[type] | None) -> list[str]:
    """Return the names of the key types for values of `classes`, or an empty list if a type is unknown."""
    found: set[str] = set()
    for cls in classes or ():
        if issubclass(cls, enum.Enum):
            found.update(key_types({type(member.value) for member in cls}))
        elif cls is not type(None):
            found.add(next((name for kind, name in _TYPES.items() if issubclass(cls, kind)), ""))
    if "float" in found:
        found.discard("integer")  # keys hold whole numbers of float fields as floats
    return [] if "" in found else sorted(found)


def difference(
    stored: IndexForm, declared: IndexForm, has_field: Callable[[str], bool], renamed: Mapping[str, str]
) -> str:
    """Describe how the form `declared` differs from the form `stored`. Return "" if they are compatible.

    `has_field` returns True if the class has a field or property of the given name. `renamed` has the renames that any
    release has declared.
    """
    if "expressions" in stored or "expressions" in declared:
        if change := expression_difference(stored, declared, renamed):
            return change
        # The parts are the same, though perhaps under other names.
        stored = {**stored, "fields": declared["fields"]}
    for name in ("fields", "types", "unique", "covers", "each", "partial", "shards"):
        old, new = stored.get(name), declared.get(name)
        if old != new and not _fits(name, old or [], new or [], has_field):
            return _changed(name, stored, declared)
    pairs = zip(stored.get("names", ()), declared.get("names", ()), strict=False)
    if any(set(one).isdisjoint(other) for one, other in pairs):
        return _changed("fields", stored, declared)
    if _have_no_common_type(stored.get("element_types", ""), declared.get("element_types", "")):
        return _changed("element_types", stored, declared)
    if not _covers_the_same(stored, declared, renamed):
        return _changed("covers", stored, declared)
    return ""


def _changed(name: str, stored: IndexForm, declared: IndexForm) -> str:
    return f"{name.replace('_', ' ')}: {_shown(stored.get(name))}, now {_shown(declared.get(name))}"


def _covers_the_same(stored: IndexForm, declared: IndexForm, renamed: Mapping[str, str]) -> bool:
    """Return True if the stored entries contain every covered field of `declared`, under any of its names."""
    wanted = declared.get("cover_names", ())
    if "cover_names" not in stored and any(name.startswith("#") for names in wanted for name in names):
        return True  # earlier versions noted no protobuf numbers
    held = {name for names in _cover_names(stored) for name in names}
    for _ in renamed:  # a field may have been renamed several times
        held |= {new for old, new in renamed.items() if old in held}
    return not any(map(held.isdisjoint, wanted))


def _cover_names(stored: IndexForm) -> list[list[str]]:
    return stored.get("cover_names") or [[field] for field in stored.get("covers", ())]


def widened(stored: IndexForm, declared: IndexForm) -> IndexForm:
    """Return the form `stored`, extended with the key types and field names that the form `declared` adds.

    The two forms must be compatible.
    """
    form = {**stored, **{name: declared[name] for name in ("elements", "computed") if name in declared}}
    if "names" in declared:
        known = stored.get("names") or [[field.lstrip("-")] for field in stored["fields"]]
        # Without a common name, the field was only assumed to be the same.
        if not any(set(one).isdisjoint(other) for one, other in zip(known, declared["names"], strict=True)):
            form["names"] = [sorted({*one, *other}) for one, other in zip(known, declared["names"], strict=True)]
    if "cover_names" in declared:
        covered = [_with_other_names(names, declared["cover_names"]) for names in _cover_names(stored)]
        if all(any(set(names) <= set(held) for held in covered) for names in declared["cover_names"]):
            form["cover_names"] = covered
    if elements := declared.get("element_types"):
        form["element_types"] = _both_types(stored.get("element_types", elements), elements)
    old, new = stored.get("types"), declared.get("types")
    if old and new:
        form["types"] = list(map(_both_types, old, new))
    return form


def _with_other_names(names: Sequence[str], fields: Iterable[Sequence[str]]) -> list[str]:
    return sorted(set(names).union(*(other for other in fields if not set(other).isdisjoint(names))))


def _both_types(one: str, other: str) -> str:
    return "|".join(sorted({*one.split("|"), *other.split("|")})) if one and other else ""


def _have_no_common_type(one: str, other: str) -> bool:
    return bool(one and other) and set(one.split("|")).isdisjoint(other.split("|"))


def _fits(name: str, old: Any, new: Any, has_field: Callable[[str], bool]) -> bool:
    """Return True if a form stays compatible when its JSON member `name` changes from `old` to `new`."""
    if name not in ("fields", "types", "covers") or len(old) != len(new):
        return False
    if name == "covers":
        return all(one in new or not has_field(one) for one in old)
    if name == "types":
        return not any(map(_have_no_common_type, old, new))
    return all(one == other or _is_renamed(one, other, has_field) for one, other in zip(old, new, strict=True))


def _is_renamed(old: str, new: str, has_field: Callable[[str], bool]) -> bool:
    return old.startswith("-") == new.startswith("-") and not has_field(old.lstrip("-"))


def _shown(value: Any) -> str:
    if isinstance(value, list):
        return ", ".join(one or "unknown" for one in value)
    return str(value or "none")


# --- expression forms -------------------------------------------------------------------------------------------------
# The member `expressions` of a form stores the condition and the computed parts of an index.
#
# With it, any writer can maintain the index, and a changed condition is noticed like a changed field.

_Form = Mapping[str, Any]
_Names = Mapping[str, Collection[str]]
"""Maps each field to its current, former and serialized names."""

_FOR_EARLIER_VERSIONS: Final = {"shards": "expressions of a later pytikv"}
"""Makes the index differ from every declaration of pytikv 0.2 to 0.4, which compare this member but never set it.

These versions would otherwise treat `email.lower()` as the old name of `email`, and any function as the stored
condition.
"""


class Definition(NamedTuple):
    """An expression index, decoded from its form. `types` has the key types of the values that it reads."""

    parts: tuple[Part, ...]
    condition: Expression | None
    types: Mapping[str, str]
    runs_code: bool

    def term_texts(self) -> list[str]:
        """Return the fields, nested values and function calls that a class must provide to maintain the index."""
        of_condition = self.condition.terms if self.condition else ()
        return sorted({*self.types, *(part.field for part in self.parts), *(term.text for term in of_condition)})


def members(condition: Expression | None, names: _Names, types: Mapping[str, str], *, runs_code: bool) -> _Form:
    """Return the additional JSON members for the form of an index with a condition or computed parts."""
    expressions = {
        "format": FORMAT,
        "where": condition and to_json(condition),
        "names": dict(sorted(names.items())),
        "types": dict(sorted(types.items())),
        "code": runs_code,
    }
    return {"expressions": without_empty(expressions), **_FOR_EARLIER_VERSIONS}


def translated(form: _Form, own: _Names, renamed: Mapping[str, str]) -> Definition | str:
    """Decode the expression index that `form` describes, or return a string that says why that is impossible.

    The result uses the field names of the class. `own` maps each of these fields to all its known names.
    """
    stored = form["expressions"]
    if stored.get("format") != FORMAT:
        return f"its expressions have the format {stored.get('format')!r}, which needs a later pytikv"
    fields = {}
    for field, names in stored.get("names", {}).items():
        if (found := _own_field(field, set(names), own, renamed)) is None:
            return f"the writer's class has no field {field!r}"
        fields[field] = found
    try:
        condition = from_json(stored["where"]).renamed(fields) if "where" in stored else None
    except SchemaError as error:
        return str(error)

    parts = tuple(part._replace(field=_renamed(part.field, fields)) for part in parts_of(form["fields"]))
    types = {_renamed(name, fields): one for name, one in stored.get("types", {}).items()}
    return Definition(parts, condition, types, bool(stored.get("code")))


def _renamed(term: str, fields: Mapping[str, str]) -> str:
    return Term.parse(term).renamed(fields).text


def _own_field(field: str, names: set[str], own: _Names, renamed: Mapping[str, str]) -> str | None:
    if field in own:
        return field
    for _ in renamed:  # a field may have been renamed several times
        names |= {new for old, new in renamed.items() if old in names}
    return next((other for other, known in own.items() if not names.isdisjoint(known)), None)


def types_agree(one: str, other: str) -> bool:
    """Return True if two `|`-separated lists of key types share a type, or are both empty (unknown)."""
    return not set(one.split("|")).isdisjoint(other.split("|"))


def expression_difference(stored: _Form, declared: _Form, renamed: Mapping[str, str]) -> str:
    """Describe how the parts or conditions of two forms differ, or return "". At least one has expressions."""
    if "expressions" in stored and "expressions" in declared:
        own = declared["expressions"].get("names", {})
        old, new = translated(stored, own, renamed), translated(declared, own, {})
        assert isinstance(new, Definition)
        if isinstance(old, Definition) and old._replace(types=new.types) == new:
            return _changed_type(old, new)
    return f"expressions: {spelled(stored)}, now {spelled(declared)}"


def _changed_type(old: Definition, new: Definition) -> str:
    for name, types in new.types.items():
        before = old.types.get(name, "")
        # pytikv 0.6 stored no type for a generic alias. The table's schema refuses a real change from Any.
        if before and not types_agree(before, types):
            return f"type of {name}: {before}, now {types or 'unknown'}"
    return ""


def spelled(form: _Form) -> str:
    """Format the parts and the condition of an index for a message."""
    parts = ", ".join(form["fields"])
    if not form.get("partial"):
        return parts
    return f"{parts} where {condition_text(form) or 'a function is true'}"


def has_rows_with_values(form: _Form, count: int) -> bool:
    """Return True if the index has an entry for every row in which its first `count` parts are not None."""
    if not form.get("partial"):
        return True
    stored = form.get("expressions", {})
    if stored.get("format") != FORMAT or "where" not in stored:
        return False
    try:
        condition = from_json(stored["where"])
    except SchemaError:
        return False
    return holds_without_none(condition, [part.field for part in parts_of(form["fields"])[:count]])


def condition_text(form: _Form) -> str:
    """Return the condition of a partial index as Python source, or "" if `form` stores none."""
    stored = form.get("expressions", {}).get("where")
    if stored is None:
        return ""
    try:
        return repr(from_json(stored))
    except SchemaError as error:
        return str(error)
