"""Declare the columns of a table, and a class for the columns of each nested record."""

from __future__ import annotations

import typing
from collections.abc import Iterable, Mapping
from typing import Any, Final

from pytikv._support.properties import cached_property
from pytikv.model import Column
from pytikv.model.records.fields import ClassView, Field, property_of, view_of
from pytikv.model.records.hints import arms_but_none, choices_of
from pytikv.model.records.paths import hint_of
from pytikv.model.records.terms import FUNCTIONS
from pytikv.model.schemas.source import is_plain_name
from pytikv.tools.table_types.annotations import Annotations, Namespace, element_hints, generic_parts

BASES: Final = "pytikv.model.typed"
_LIBRARIES: Final = ("pydantic", "sqlmodel", "google")
"""The properties of their base classes, such as `model_extra`, do not count as data."""
_HIDDEN_BY_COLUMN: Final = frozenset(dir(Column)).difference(FUNCTIONS)
"""Only brackets reach the nested fields with these names."""


def is_attribute_name(name: str) -> bool:
    """Tell whether a name can follow a dot. A field of a protobuf message can be called `from`."""
    return is_plain_name(name) and not name.startswith("__")


def members_of(view: ClassView) -> dict[str, Any]:
    """Return the types of the fields and properties of a class, including the inherited ones."""
    hints = {field.name: _hint(view, field) for field in view.fields}
    for base in reversed(view.cls.__mro__):
        if base.__module__.partition(".")[0] in _LIBRARIES:
            continue
        for name in list(vars(base)):
            if found := property_of(view.cls, name):
                hints.setdefault(name, found[0].hint)
    return hints


def _hint(view: ClassView, field: Field) -> Any:
    hint: Any = hint_of(view.cls, field)
    message: Any = view.cls
    if view.kind == "protobuf" and message.DESCRIPTOR.fields_by_name[field.name].has_presence:
        return hint | None
    return hint


class Classes:
    """Writes classes that only annotate attributes.

    Attributes:
        attributes: The names of the attributes of all classes so far.
        nested: The definitions that the columns of nested records need.
    """

    def __init__(self, names: Namespace, annotations: Annotations) -> None:
        self._names = names
        self._annotations = annotations
        self._of_records: dict[frozenset[Any], str] = {}
        self.attributes: set[str] = set()
        self.nested: list[str] = []

    def definition(self, name: str, bases: str, annotations: Mapping[str, str]) -> str:
        """Return the source of a class, without the attributes that Python cannot spell."""
        self.attributes.update(annotations)
        lines = [f"    {field}: {text}" for field, text in annotations.items() if is_attribute_name(field)]
        return "\n".join([f"class {name}({bases}):", *(lines or ["    pass"])])

    def column(self, hint: Any) -> str:
        """Return the annotation of the column for a field."""
        declared, accepted = self._annotations.declared(hint), self._annotations.accepted(hint)
        if records := [arm for arm in arms_but_none(hint) if view_of(arm)]:
            return f"{self._record_column(records)}[{declared}, {accepted}]"
        if declared == accepted and (elements := element_hints(hint)):
            collection = self._names.imported(BASES, "CollectionColumn")
            return f"{collection}[{declared}, {self._annotations.accepted(*elements)}]"
        column = self._names.imported(BASES, "TypedColumn")
        # As the default of the second argument, pyright widens a literal to its class.
        if declared == accepted and not any(map(choices_of, arms_but_none(hint))):
            return f"{column}[{declared}]"
        return f"{column}[{declared}, {accepted}]"

    def _record_column(self, records: list[Any]) -> str:
        """Return the name of the class that has the fields of all these records."""
        key = frozenset(records)
        if key in self._of_records:
            return self._of_records[key]
        records = sorted(records, key=_class_name)
        # The name comes first, because a record may contain itself.
        name = self._of_records[key] = self._names.new("Or".join(map(_class_name, records)) + "Column")
        base = f"{self._names.imported(BASES, 'RecordColumn')}[{self._type_variables}]"
        columns = {field: self.column(hint) for field, hint in _nested_members(records).items()}
        self.nested.append(self.definition(name, base, columns))
        return name

    @cached_property
    def _type_variables(self) -> str:
        variables = [self._names.new("_V_co"), self._names.new("_A_co")]
        make = self._names.imported("typing", "TypeVar")
        self.nested.append("\n".join(f'{name} = {make}("{name}", covariant=True)' for name in variables))
        return ", ".join(variables)


def _class_name(record: Any) -> str:
    name: str = generic_parts(record)[0].__name__
    return name if is_plain_name(name) else "Record"


def _nested_members(records: Iterable[Any]) -> dict[str, Any]:
    hints: dict[str, list[Any]] = {}
    for view in filter(None, map(view_of, records)):
        for name, hint in members_of(view).items():
            if name not in _HIDDEN_BY_COLUMN and not name.startswith("_"):
                hints.setdefault(name, []).append(hint)
    return {name: typing.Union[tuple(found)] for name, found in hints.items()}  # noqa: UP007 (`|` refuses some hints)
