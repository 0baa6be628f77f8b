"""What the form of an index has for its condition and its computed parts; see `index_forms`. No I/O.

With it, any writer can maintain the index, and a changed condition is noticed like a changed field.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

from pytikv.model.description.stored_form import parts_of, without_empty
from pytikv.model.errors import SchemaError
from pytikv.model.expressions.expression_json import FORMAT, from_json, to_json
from pytikv.model.expressions.implication import holds_without_none
from pytikv.model.expressions.nodes import Expression
from pytikv.model.records.terms import Term
from pytikv.model.storage.table_schema import Part

_Form = Mapping[str, Any]
_Names = Mapping[str, Collection[str]]
"""All names by which a declaration knows each of some fields."""

_FOR_EARLIER_VERSIONS: Final = {"shards": "expressions of a later pytikv"}
"""Makes the index differ from every declaration of pytikv 0.2 to 0.4, which compare this member and never set it.

They would otherwise take `email.lower()` for the old name of `email`, and any function for the stored condition.
"""


class Definition(NamedTuple):
    """A stored index with expressions. `types` has the types of the fields and nested values that these read."""

    parts: tuple[Part, ...]
    condition: Expression | None
    types: Mapping[str, str]
    runs_code: bool

    def term_texts(self) -> list[str]:
        """Return all terms that a class must be able to compute."""
        of_condition = self.condition.terms if self.condition else ()
        return sorted({*self.types, *(part.field for part in self.parts), *(term.text for term in of_condition)})


def members(condition: Expression | None, names: _Names, types: Mapping[str, str], *, runs_code: bool) -> _Form:
    """Return the further members of the form of an index that has expressions."""
    expressions = {
        "format": FORMAT,
        "where": condition and to_json(condition),
        "names": dict(sorted(names.items())),
        "types": dict(sorted(types.items())),
        "code": runs_code,
    }
    return {"expressions": without_empty(expressions), **_FOR_EARLIER_VERSIONS}


def fields_read(form: _Form) -> list[str]:
    """Return the fields that the entries of any stored index depend on, as far as its form tells."""
    in_parts = [Term.parse(part.field).field for part in parts_of(form["fields"])]
    in_expressions = form.get("expressions", {}).get("names", ())
    return list(dict.fromkeys([*in_parts, *in_expressions, *form.get("covers", ())]))


def translated(form: _Form, own: _Names, renamed: Mapping[str, str]) -> Definition | str:
    """Return the definition in a form with a class's `own` fields, or the reason why there is none."""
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
    """Tell whether two classes read a stored value alike: both know no type, or they have a common one."""
    return not set(one.split("|")).isdisjoint(other.split("|"))


def difference(stored: _Form, declared: _Form, renamed: Mapping[str, str]) -> str:
    """Describe how the parts or conditions of two forms differ, of which one or both have expressions."""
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
        if not types_agree(before, types):
            return f"type of {name}: {before or 'unknown'}, now {types or 'unknown'}"
    return ""


def spelled(form: _Form) -> str:
    """Return the parts and the condition of any form, for messages."""
    parts = ", ".join(form["fields"])
    if not form.get("partial"):
        return parts
    return f"{parts} where {condition_text(form) or 'a function is true'}"


def has_rows_with_values(form: _Form, count: int) -> bool:
    """Tell whether an index has an entry for each row in which none of its first `count` parts is None."""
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
    """Return the stored condition of any form as Python source, or an empty text."""
    stored = form.get("expressions", {}).get("where")
    if stored is None:
        return ""
    try:
        return repr(from_json(stored))
    except SchemaError as error:
        return str(error)
