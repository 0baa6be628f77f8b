"""The `KeyEncoding` of a table with text keys. `text_layout` describes the texts and their limits. No I/O."""

from __future__ import annotations

import enum
from collections.abc import Collection, Sequence
from typing import Any, Final

from pytikv.model.errors import shown
from pytikv.model.records.classes import Records
from pytikv.model.records.scalars import SCALARS
from pytikv.model.storage.key_encoding import KeyEncoding, Range, path_name
from pytikv.model.storage.table_schema import IndexSchema, Part

END: Final = b"\xff"  # sorts after all UTF-8

_FORMS: Final = {scalar.cls: scalar.text_key for scalar in SCALARS if scalar.text_key}
TYPE_NAMES: Final = ", ".join(cls.__name__ for cls in _FORMS)


def text_class(records: Records[Any], field: str, *, is_each: bool = False) -> type | None:
    """Return the one class of a field's values, ignoring None. None if there are several, or if it has no text form.

    With `is_each`, the elements of the field are meant, which are str.
    """
    if is_each:
        return str
    found = {one for one in records.classes_of(field) or () if one is not type(None)}
    if len(found) != 1:
        return None
    (only,) = found
    if issubclass(only, enum.Enum):
        kinds = {type(member.value) for member in only}
        if kinds in ({int}, {str}):
            return only
        return None
    if only in _FORMS:
        return only
    return None


def _has_int_elements(records: Records[Any], field: str) -> bool:
    """Tell whether the type of a field declares elements that are ints, or members of an Enum with such values."""
    classes = records.type_of(field).element(is_computed=field not in records.fields).classes or ()
    members = [member for one in classes if issubclass(one, enum.Enum) for member in one]
    return int in classes or any(type(member.value) is int for member in members)


def _plain(value: Any) -> Any:
    return value.value if isinstance(value, enum.Enum) else value


class TextEncoding(KeyEncoding):
    """Joins the texts of values with `_`."""

    def encode(self, index: IndexSchema | None, values: Sequence[Any]) -> bytes:
        """Implements `KeyEncoding.encode`."""
        return self.joined(index, values, is_end=True)

    def encode_all(self, index: IndexSchema | None, rows: Collection[Sequence[Any]]) -> list[bytes]:
        """Implements `KeyEncoding.encode_all`."""
        return [self.encode(index, values) for values in rows]

    def joined(self, index: IndexSchema | None, values: Sequence[Any], *, is_end: bool) -> bytes:
        """Return the text of values. `is_end`: no other part follows."""
        parts, what = self.parts_of(index), path_name(index)
        texts = [self._text(part, value, what) for part, value in zip(parts, values, strict=False)]
        followed = texts
        if is_end:
            # Nothing can be mistaken for a part after the last one.
            followed = texts[:-1]
        for part, text in zip(parts, followed, strict=False):
            if "_" in text:
                raise self._records.error(
                    f"cannot be {shown(text)} in {what}: with text keys, only the last part can contain '_'",
                    part.field,
                )
        try:
            return "_".join(texts).encode()
        except UnicodeEncodeError:
            text = f"cannot store {shown(tuple(values))} in {what}: it is not valid Unicode"
            raise self._records.error(text) from None

    def _text(self, part: Part, value: Any, what: str) -> str:
        plain = _plain(value)
        for kind, form in _FORMS.items():
            if type(plain) is kind or (kind is not int and isinstance(plain, kind)):
                try:
                    return form.write(plain)
                except ValueError as error:
                    raise self._records.error(f"cannot be {shown(value)} in {what}: {error}", part.field) from error
        raise self._records.error(f"cannot be {shown(value)} in {what}: it has no text form", part.field)

    def values_of(self, parts: tuple[Part, ...], texts: Sequence[str], each: str | None = None) -> tuple[Any, ...]:
        """Parse the texts of some parts. Raises RowError."""
        if len(texts) != len(parts):
            raise self._records.error(f"has the key {shown('_'.join(texts))}, which should have {len(parts)} parts")
        return tuple(self._value_of(part, text, part.field == each) for part, text in zip(parts, texts, strict=True))

    def _value_of(self, part: Part, text: str, is_each: bool) -> Any:
        kind = text_class(self._records, part.field, is_each=is_each)
        assert kind is not None  # ensured by `check_text`
        try:
            if issubclass(kind, enum.Flag) and str(int(text)) == text:  # combined flags are not among the members
                return kind(int(text)).value
            if issubclass(kind, enum.Enum):
                return next(member.value for member in kind if str(member.value) == text)
            form = _FORMS[kind]
            value = form.read(text)
            if form.write(value) != text:  # `01` is another key than `1`
                raise ValueError
        except (ValueError, KeyError, StopIteration):
            raise self._records.error(f"has {shown(text)} in a key, not a valid {kind.__name__}", part.field) from None
        return value

    def split(self, data: bytes, count: int) -> list[str]:
        """Return the texts of up to `count` parts. Raises RowError."""
        try:
            return data.decode().split("_", count - 1)
        except UnicodeDecodeError:
            raise self._records.error(f"has a key that is not text: {shown(data)}") from None

    # --- positions ----------------------------------------------------------------------------------------------------

    def values_in(self, index: IndexSchema | None, position: bytes, fields: Collection[str]) -> dict[str, Any]:
        """Implements `KeyEncoding.values_in`."""
        parts = self.parts_of(index)
        if index is not None and not index.is_unique:
            parts += self._schema.key
        pairs = zip(parts, self.split(position, len(parts)), strict=False)
        return {part.field: self._value_of(part, text, False) for part, text in pairs if part.field in fields}

    def position_of(self, index: IndexSchema, values: Sequence[Any], encoded_key: bytes | None) -> bytes:
        """Implements `KeyEncoding.position_of`."""
        text = self.joined(index, values, is_end=encoded_key is None)
        return text if encoded_key is None else text + b"_" + encoded_key

    # --- ranges -------------------------------------------------------------------------------------------------------

    def serves_range(self, index: IndexSchema | None, part: Part) -> bool:
        """Implements `KeyEncoding.serves_range`."""
        if index is not None and part.field == index.each:
            return self._is_last(index, part) and not _has_int_elements(self._records, part.field)
        kind = text_class(self._records, part.field)
        if kind is str:
            return self._is_last(index, part)
        return kind in _FORMS and _FORMS[kind].is_sorted

    def serves_prefix(self, index: IndexSchema | None, part: Part) -> bool:
        """Implements `KeyEncoding.serves_prefix`."""
        return text_class(self._records, part.field, is_each=index is not None and part.field == index.each) is str

    def _is_last(self, index: IndexSchema | None, part: Part) -> bool:
        """Tell whether no other part follows."""
        if index is None:
            return part == self._schema.key[-1]
        # In other indexes, the row's key follows.
        return index.is_unique and part == index.parts[-1]

    def equals(self, index: IndexSchema | None, values: Sequence[Any]) -> Range:
        """Implements `KeyEncoding.equals`."""
        if not values:
            return b"", END
        is_end = self._is_last(index, self.parts_of(index)[len(values) - 1])
        text = self.joined(index, values, is_end=is_end)
        if is_end:
            return (text, text + b"\0")
        return (text + b"_", text + b"_" + END)

    def equal_ranges(self, index: IndexSchema | None, rows: Collection[Sequence[Any]]) -> list[Range]:
        """Implements `KeyEncoding.equal_ranges`."""
        return [self.equals(index, values) for values in rows]

    def leading_size(self, index: IndexSchema | None, key: bytes, count: int) -> int:
        """Implements `KeyEncoding.leading_size`."""
        if count and self._is_last(index, self.parts_of(index)[count - 1]):
            return len(key)
        return len(key) - len(key.split(b"_", count)[-1])

    def between(self, index: IndexSchema | None, before: Sequence[Any], low: Any, high: Any) -> Range:
        """Implements `KeyEncoding.between`. Raises RowError for a bound that is an int."""
        # Only its bounds show that a range is one of ints, if a field does not declare the type of its elements.
        if int in (type(_plain(low)), type(_plain(high))):
            text = "has text keys, which do not sort like ints: declare the field as list[int], and pass scan=True"
            raise self._records.error(text, self.parts_of(index)[len(before)].field)
        start, end = self.equals(index, before)
        if low is not None:
            start = self.encode(index, [*before, low])
        if high is not None:
            end = self.encode(index, [*before, high])
        return start, end

    def beginning(self, index: IndexSchema | None, before: Sequence[Any], text: Any) -> Range:
        """Implements `KeyEncoding.beginning`."""
        head = self.joined(index, [*before, text], is_end=self._is_last(index, self.parts_of(index)[len(before)]))
        return head, head + END
