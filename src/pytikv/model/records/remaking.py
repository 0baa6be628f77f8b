"""Change a record by making it anew, so that its class checks the change. No I/O.

A field that a change does not name keeps its value, unless the class derives it from a named one. The class's code may
also change a field by itself, as a constructor does that hashes a password. It then does so without any change too,
which tells the two cases apart.
"""

from __future__ import annotations

import contextlib
import copy
from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final, TypeVar

from pytikv._interrupts import pass_interrupt
from pytikv._properties import cached_property
from pytikv.model.errors import explained
from pytikv.model.records.classes import Records
from pytikv.model.records.dropped_keys import dropped_key, is_dropped_by_model
from pytikv.model.records.equality import is_kept
from pytikv.model.records.fields import has_records
from pytikv.settings.strictness import Hazard, report

R = TypeVar("R")

REJECTIONS: Final = (TypeError, ValueError, LookupError, AttributeError)
"""Raised by the code of a class for a value that it does not expect."""


class RemadeRecords(Records[R]):
    """The records of a class that may run its own code when a record is made."""

    def replace(self, record: R, changes: Mapping[str, Any], strict: bool = False) -> R:
        """Return a record with some fields changed. Raises RowError if a name or value does not fit."""
        self.refuse_unknown(changes)
        try:
            if not changes:
                return self._read_again(record)
            new = self._remade(record, changes, changes.keys())
            if others := _differing(record, new, self.fields.keys() - changes.keys()):
                new = self._assigned(new, self._underived(record, others, changes.keys()))
        except REJECTIONS as error:
            raise self.error(f"rejects the change: {explained(error)}", self.field_of(error)) from error
        for name in self._converted_fields:
            if name in changes:
                self._report_dropped(new, name, changes[name], strict)
        if self.runs_code:
            self._report_ignored(record, new, changes, strict)
        return new

    def _report_dropped(self, new: R, name: str, given: object, strict: bool) -> None:
        """Report a key in the value of a field that the class has ignored. It may be misspelt, or just not wanted."""
        text = dropped_key(new, name, given)
        if not text:
            return
        error = self.error(f"rejects the change: {text}", name)
        # No release has let a plain model drop a key of a nested model, and programs may rely on that error.
        if self.model is not None and not self.runs_code and is_dropped_by_model(given, getattr(new, name)):
            raise error
        warning = self.error(f"ignores a key of the change: {text}", name)
        report(Hazard.SURPLUS_KEY, error, strict=strict, text=str(warning))

    @cached_property
    def _converted_fields(self) -> list[str]:
        """The fields in which pydantic may make records of dicts. In other classes, the codec notices a lost key."""
        return [name for name, field in self.fields.items() if self.checks_itself and has_records(field.hint)]

    def _underived(self, record: R, others: list[str], named: Collection[str]) -> dict[str, Any]:
        """Return the former values of those fields among `others` that the class changes by itself."""
        # If the class rejects the former record, nothing shows that a field is derived.
        with contextlib.suppress(*REJECTIONS):
            record = self._read_again(record)
            others = _differing(record, self._remade(record, {}, named), others)
        return {name: getattr(record, name) for name in others}

    @abstractmethod
    def _remade(self, record: R, changes: Mapping[str, Any], named: Collection[str]) -> R:
        """Let the class make a record with `changes`, in the way that a change of the fields `named` needs."""

    def _read_again(self, record: R) -> R:
        """Return a record as it would be read after a write. pydantic then validates what was only a default."""
        return record

    def _assigned(self, record: R, values: Mapping[str, Any]) -> R:
        """Set fields as when a row is read: `__post_init__` runs afterwards, and may change them."""
        for name, value in values.items():
            record = self.with_field(record, name, value)
        if values:
            getattr(record, "__post_init__", lambda: None)()
        return record

    def _report_ignored(self, old: R, new: R, changes: Mapping[str, Any], strict: bool) -> None:
        """Report a changed field that the class overwrites. For a field with `init=False`, always raise RowError."""
        for name in filter(self.fields.__contains__, changes):
            field, value = self.fields[name], changes[name]
            if not field.is_argument:
                if not is_kept(value, getattr(new, name)) and self._is_computed(new, name):
                    raise self.error("is computed by __post_init__: change the fields that it follows from", name)
                continue
            # A program may pass all fields of a form, with the former value of a computed one.
            is_held = any(is_kept(value, getattr(one, name), field.hint) for one in (new, old))
            if not is_held and self._is_computed(new, name):
                text = "is computed by its class, so {}: change the fields that it follows from"
                error = self.error(text.format("a change of it has no effect, and nothing was written"), name)
                warning = self.error(text.format("a change of it is ignored"), name)
                report(Hazard.IGNORED_CHANGE, error, strict=strict, text=str(warning))

    def _is_computed(self, record: R, name: str) -> bool:
        """Tell whether the class gives a field its value whatever the field holds, and does not just tidy it."""
        for run in self._hooks():
            try:
                if not _differing(record, run(_detached(record), {name: object()}), [name]):
                    return True
            except Exception:  # the code of the class may raise anything for such a value
                pass_interrupt()
        return False

    def _hooks(self) -> list[Callable[[R, Mapping[str, Any]], R]]:
        """Return functions that each set some fields, and then run a part of the class's code on the whole record."""
        return [self._assigned]


def _detached(record: R) -> R:
    """Return a copy that the code of the class may change in place, or the record if it has a member such as a lock."""
    with contextlib.suppress(TypeError):
        return copy.deepcopy(record)
    return record


def _differing(one: Any, other: Any, names: Iterable[str]) -> list[str]:
    found = []
    for name in names:
        old, new = getattr(one, name), getattr(other, name)
        if old is not new and not is_kept(old, new):
            found.append(name)
    return found
