"""Create records from the mappings of an iterable, and report their names as those of a file are reported."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Generic, TypeVar

from pytikv.model.files.spellings import dataclass_aliases, without_aliases
from pytikv.model.files.text_rows import TextRows
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import aliases_of, input_names

R = TypeVar("R")

_MAX_IGNORED: Final = 100


class MappingReader(Generic[R]):
    """Reads the mappings of one load. `texts.note` is told of the names that match no field."""

    def __init__(self, texts: TextRows[R]) -> None:
        self._texts = texts
        self._records = texts.records
        self._fields = _fields_by_name(texts.records)
        if release := texts.release:
            self._fields |= dict.fromkeys(release.names, "") | dict(release.renamed)
        self._dataclass_aliases = dataclass_aliases(texts.records.cls)
        self._seen: set[str] = set()
        self._given: set[str] = set()
        self._ignored = 0
        self._follows_rows = release is not None and release.follows_rows and self._records.kind != "protobuf"

    def __call__(self, row: Mapping[str, Any]) -> R:
        """Return the record of a mapping. Raises RowError."""
        if self._dataclass_aliases:
            row = dict(zip(without_aliases(list(row), self._dataclass_aliases), row.values(), strict=True))
        if not self._seen.issuperset(row):
            self._look(row)
        record = self._texts.from_mapping(row)
        if self._texts.nested:
            self._texts.nested.in_mapping(row)
        # A validator of pydantic may have filled a field from other members.
        self._given.update(getattr(record, "model_fields_set", ()))
        if self._follows_rows:
            self._note_given(row)
        return record

    def _note_given(self, row: Mapping[str, Any]) -> None:
        release = self._texts.release
        assert release is not None
        given = dict.fromkeys(row)
        for name in row if release.nested else ():
            if self._fields.get(name) in release.nested:
                given[name] = _outline(row[name])
        release.given = given

    def note_missing(self) -> None:
        """Report the fields that no mapping had. Protobuf leaves defaults out."""
        if self._seen and self._records.kind != "protobuf":
            self._texts.note_missing(self._given)

    def _look(self, row: Mapping[str, Any]) -> None:
        for name in row:
            if name in self._fields:
                self._seen.add(name)
                self._given.add(self._fields[name])
            elif self._texts.release is not None and self._texts.release.leave_out(name):
                # Such names do not count as ignored, or they would hide the others.
                if len(self._seen) < len(self._fields) + _MAX_IGNORED:
                    self._seen.add(name)
            elif name not in self._seen and self._ignored <= _MAX_IGNORED:
                self._seen.add(name)
                self._note_ignored(name, may_be_key=self._fields.keys().isdisjoint(row))

    def _note_ignored(self, name: str, *, may_be_key: bool) -> None:
        self._ignored += 1
        if self._texts.takes_any_member:
            return
        if self._ignored <= _MAX_IGNORED:
            self._texts.note_dropped(name, self._texts.ignored_member(name, may_be_key=may_be_key))
        else:
            self._texts.note_dropped(name, "further names are ignored too")


def _outline(value: Any) -> Any:
    """Return the names and items within a value, which the source may change for its next row."""
    if isinstance(value, Mapping):
        return {name: _outline(member) for name, member in value.items()}
    if isinstance(value, (list, tuple)):
        return list(map(_outline, value))
    return None


def _fields_by_name(records: Records[Any]) -> dict[str, str]:
    """Return the names that the class reads in a mapping, each with its field."""
    cls: Any = records.cls
    if records.model is not None:
        return input_names(cls)
    own = {name: name for name in records.fields}
    if records.kind == "protobuf":
        return {field.json_name: field.name for field in cls.DESCRIPTOR.fields} | own
    return aliases_of(cls) | own
