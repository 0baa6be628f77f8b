"""Changes a record by constructing it anew, so that its class checks the change.

A field that a change does not name keeps its value, unless the class derives it from a named one. The class's code
may also change a field by itself, as a constructor does that hashes a password. It then does so without any change
too, which tells the two cases apart.
"""

import contextlib
import copy
import operator
from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cached_property
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.model.errors import explained
from pytikv.model.records.equality import is_kept
from pytikv.model.records.fields import has_records
from pytikv.model.records.kinds.allowlists import AllowlistedRecords
from pytikv.model.records.kinds.pydantic.dropped_keys import dropped_key

REJECTIONS: Final = (TypeError, ValueError, LookupError, AttributeError)
"""The errors that a class's own code may raise for a value that it rejects."""
_KEPT_UPDATES: Final = 64
"""The size of the cache that maps the fields which an update changes to the remaining fields."""
_Unnamed = tuple[list[str], Callable[[Any], tuple[Any, ...]]]


class ReconstructedRecords[R](AllowlistedRecords[R]):
    """Records that are updated by constructing a new instance, so that the class validates the change."""

    def replace(self, record: R, changes: Mapping[str, Any]) -> R:
        """Return a record with some fields changed. Raises RowError if a name or value does not fit."""
        others, pick_others = self._unnamed(changes)
        try:
            if not changes:
                return self._read_again(record)
            new = self._reconstructed(record, changes, changes.keys())
            are_same = all(map(operator.is_, pick_others(record), pick_others(new)))
            if not are_same and (others := _differing(record, new, others)):
                new = self._assigned(new, self._underived(record, others, changes.keys()))
        except REJECTIONS as error:
            raise self.error(f"rejects the change: {explained(error)}", self.field_of(error)) from error
        for name in self._converted_fields:
            if name in changes:
                self._refuse_dropped(new, name, changes[name])
        if self.runs_code:
            self._refuse_ignored(record, new, changes)
        return new

    def _unnamed(self, changes: Mapping[str, Any]) -> _Unnamed:
        """Return the fields that `changes` does not name, and their picker. Raises RowError for an unknown name."""
        known = self._unnamed_by_named
        named = frozenset(changes)
        if (found := known.get(named)) is None:
            self.refuse_unknown(changes)
            others = [name for name in self.fields if name not in named]
            found = others, self.picker(others) if others else lambda _: ()
            if len(known) >= _KEPT_UPDATES:
                known.clear()
            known[named] = found
        return found

    @cached_property
    def _unnamed_by_named(self) -> dict[frozenset[str], _Unnamed]:
        return {}

    def _refuse_dropped(self, new: R, name: str, given: object) -> None:
        """Raise RowError if the class ignored a key of the dict `given` for the field `name`, which may be a typo."""
        if text := dropped_key(new, name, given):
            raise self.error(f"rejects the change: {text}", name)

    @cached_property
    def _converted_fields(self) -> list[str]:
        """The fields in which pydantic may convert dicts to records. Elsewhere, the round trip notices a lost key."""
        return [name for name, field in self.fields.items() if self.checks_itself and has_records(field.hint)]

    def _underived(self, record: R, others: list[str], named: Collection[str]) -> dict[str, Any]:
        """Return the old values to restore in `others`, the fields that changed although the update did not name them.

        A field that the class derives from the `named` ones keeps its new value. A field that the class changes on
        every construction, such as a hashed password, is restored.
        """
        # If the class rejects the former record, nothing shows that a field is derived.
        with contextlib.suppress(*REJECTIONS):
            record = self._read_again(record)
            others = _differing(record, self._reconstructed(record, {}, named), others)
        return {name: getattr(record, name) for name in others}

    @abstractmethod
    def _reconstructed(self, record: R, changes: Mapping[str, Any], named: Collection[str]) -> R:
        """Construct a new record with `changes`. `named` has the fields of the update, even if `changes` is empty."""

    def _read_again(self, record: R) -> R:
        """Return a record as it would be read after a write. pydantic then validates what was only a default."""
        return record

    def _assigned(self, record: R, values: Mapping[str, Any]) -> R:
        """Set `values` on a copy of `record`, and then run `__post_init__`, as a read would."""
        for name, value in values.items():
            record = self.with_field(record, name, value)
        if values:
            getattr(record, "__post_init__", lambda: None)()
        return record

    def _refuse_ignored(self, old: R, new: R, changes: Mapping[str, Any]) -> None:
        """Raise RowError if `changes` sets a field that the class computes, so that the change has no effect."""
        for name in filter(self.fields.__contains__, changes):
            field, value = self.fields[name], changes[name]
            if not field.is_argument:
                if not is_kept(value, getattr(new, name)) and self._is_computed(new, name):
                    raise self.error("is computed by __post_init__: change the fields that it follows from", name)
                continue
            # A caller may pass all fields of a form, with the former value of a computed one.
            is_held = any(is_kept(value, getattr(one, name), field.hint) for one in (new, old))
            if not is_held and self._is_computed(new, name):
                text = "is computed by its class, so a change of it has no effect, and nothing was written"
                raise self.error(f"{text}: change the fields that it follows from", name)

    def _is_computed(self, record: R, name: str) -> bool:
        """Return True if the class always overwrites the field `name`, and does not merely normalize its value."""
        for run in self._hooks():
            try:
                if not _differing(record, run(_probe_copy(record), {name: object()}), [name]):
                    return True
            except Exception:  # the code of the class may raise anything for such a value
                pass_interrupt()
        return False

    def _hooks(self) -> list[Callable[[R, Mapping[str, Any]], R]]:
        """Return functions that set fields and run the class's code, to find the fields that it computes."""
        return [self._assigned]


def _probe_copy[R](record: R) -> R:
    """Return a deep copy of `record`, or the record itself if it cannot be copied, as when it holds a lock."""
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
