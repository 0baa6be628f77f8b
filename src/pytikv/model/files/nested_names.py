"""Report the names that a load drops within its fields. The readers of all sources show their values here. No I/O."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Mapping
from typing import Any, Final

from pytikv.model.files.known_names import KnownNames, MessageNames, TypeNames
from pytikv.model.files.releases import Release
from pytikv.model.records.classes import Records
from pytikv.model.records.fields import has_records
from pytikv.model.records.hints import aliases_of
from pytikv.model.records.pydantic_schemas import code_gets_field, code_gets_record

_MAX_IGNORED: Final = 100


class NestedNames:
    """Looks into the fields of one load that may hold records. `TextRows` has `renamers` and `json_of`."""

    def __init__(
        self, release: Release, renamers: Mapping[str, Callable[[str], str]], json_of: Callable[[Any], str]
    ) -> None:
        import msgspec

        self._release = release
        self._renamers = renamers
        self._json_of = json_of
        self._decode = msgspec.json.decode
        self._ignored: set[tuple[str, str]] = set()
        self.known = _known_names(release.records)
        """The fields to look into."""
        names = {**release.renamed, **aliases_of(release.records.cls), **{name: name for name in self.known}}
        if release.records.kind == "protobuf":
            names |= {one.json_name: one.name for one in release.records.cls.DESCRIPTOR.fields}
        self._fields = {name: field for name, field in names.items() if field in self.known}

    def in_mapping(self, row: Mapping[str, Any]) -> None:
        """Look into the values of a row."""
        for name, field in self._fields.items():
            self._in_value(field, row.get(name))

    def in_object(self, members: Mapping[str, Any]) -> None:
        """Look into a row whose members are the bytes of their JSON."""
        for name, field in self._fields.items():
            if name in members:
                self._in_json(field, bytes(members[name]).decode())

    def in_cell(self, field: str, cell: object) -> None:
        """Look into a text or a typed cell of one of the `known` fields."""
        if isinstance(cell, str):
            self._in_json(field, cell)
        elif field in self._renamers:
            # A typed cell is read like its JSON.
            with contextlib.suppress(ValueError, TypeError):
                self._in_json(field, self._json_of(cell))
        else:
            self._in_value(field, cell)

    def _in_json(self, field: str, text: str) -> None:
        if "{" not in text:
            return
        rename = self._renamers.get(field, str)
        try:
            value = self._decode(rename(str(text)))
        except (ValueError, RecursionError):
            # The field also takes texts that are not JSON.
            return
        self._in_value(field, value)

    def _in_value(self, field: str, value: object) -> None:
        try:
            names = list(self.known[field].unknown(value))
        except RecursionError:
            return
        for name in names:
            # Names that may be dropped do not count, or they would hide the others.
            is_new = (field, name) not in self._ignored and not self._release.leave_out(f"{field}.{name}")
            if is_new and len(self._ignored) <= _MAX_IGNORED:
                self._note(field, name)

    def _note(self, field: str, name: str) -> None:
        self._ignored.add((field, name))
        if len(self._ignored) <= _MAX_IGNORED:
            table = self._release.records.table
            note = f"{name!r} within field {field!r} of table {table!r} matches no field and is ignored"
        else:
            note = "further names are ignored too"
        self._release.note_dropped(f"{field}.{name}", note)


def _known_names(records: Records[Any]) -> dict[str, KnownNames]:
    cls: Any = records.cls
    if records.kind == "protobuf":
        return {one.name: MessageNames(one.message_type) for one in cls.DESCRIPTOR.fields if one.message_type}
    if code_gets_record(cls):
        return {}
    fields = [field for field in records.fields.values() if has_records(field.hint)]
    names_of = functools.partial(TypeNames, dataclass_aliases=records.model is not None)
    return {field.name: names_of([field.hint]) for field in fields if not code_gets_field(cls, field.name)}
