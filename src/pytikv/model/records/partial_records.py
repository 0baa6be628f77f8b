"""Partial records for rows that do not match their class, so that properties and conditions can read the valid fields.

No validator runs for such a record. Reading a missing or invalid field raises AttributeError.
"""

import contextlib
import inspect
import typing
from collections.abc import Mapping
from typing import Any

from pytikv.model.records.fields import ClassView, view_of
from pytikv.model.records.hints import arms, class_of, is_record
from pytikv.model.records.libraries import library_of


class PartialRecord:
    """A stand-in for a record that has only the valid fields, but the properties and methods of its class."""

    def __init__(self, view: ClassView, fields: Mapping[str, Any]) -> None:
        self.__dict__.update(fields)
        self.__view = view

    def __getattr__(self, name: str) -> Any:
        view = self.__view
        if not view.has_properties or any(field.name == name for field in view.fields):
            raise AttributeError(f"the stored row has no field {name!r}")
        found = inspect.getattr_static(view.cls, name)
        return found.__get__(self, view.cls) if hasattr(found, "__get__") else found


def convert_partially(stored: Any, hint: Any) -> Any:
    """Convert `stored` to the type `hint`, with a `PartialRecord` for each invalid record. Raises ValueError."""
    # Importing this package must not load msgspec.
    import msgspec

    from pytikv.model.records.decoders import convert

    with contextlib.suppress(TypeError, ValueError, msgspec.ValidationError):
        return convert(stored, hint, str_keys=True)
    # This raises ValueError for a union, in which the class of the value is unknown.
    (arm,) = [one for one in arms(hint) if one is not type(None)]
    cls, inner = class_of(arm), typing.get_args(arm)
    if is_record(cls) and isinstance(stored, dict):
        return _record(stored, arm)
    if cls is list and inner and isinstance(stored, list):
        return [convert_partially(one, inner[0]) for one in stored]
    if cls is tuple and ... in inner and isinstance(stored, list):
        return tuple(convert_partially(one, inner[0]) for one in stored)
    if cls is dict and inner and isinstance(stored, dict):
        return {convert_partially(key, inner[0]): convert_partially(one, inner[1]) for key, one in stored.items()}
    raise ValueError("the value does not fit its type")


def _record(stored: Mapping[str, Any], hint: Any) -> PartialRecord:
    view = view_of(hint)
    assert view is not None
    stored_names = library_of(view.cls).stored_names(view.cls, [field.name for field in view.fields])
    fields = {}
    for field, name in zip(view.fields, stored_names, strict=True):
        if name in stored:
            with contextlib.suppress(ValueError):
                fields[field.name] = convert_partially(stored[name], field.hint)
        elif field.constant:
            fields[field.name] = field.constant[0]
    return PartialRecord(view, fields)
