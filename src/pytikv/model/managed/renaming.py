"""Rename the members of a body without a loop in Python. No I/O.

msgspec decodes the body into a generated struct with the old names, and encodes one with the new names. The values stay
undecoded. This is the fast path of `translation`, which also takes each body that the structs refuse.
"""

from __future__ import annotations

import functools
import operator
import types
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec


class Hints(NamedTuple):
    """The types of a value before and after its renaming."""

    source: Any
    target: Any

    def within(self, container: type, *keys: Any) -> Hints:
        """Return the types of a list or dict of such values."""
        return Hints(*(types.GenericAlias(container, (*keys, hint)) for hint in self))


UNCHANGED: Final = Hints(msgspec.Raw, Any)


def one_of(choices: Sequence[Hints]) -> Hints:
    """Return the types of a value that is None or one of the choices. Without any, it has nothing to rename."""
    if not choices:
        return UNCHANGED
    return Hints(*(functools.reduce(operator.or_, side) | None for side in zip(*choices, strict=True)))


class Renaming(NamedTuple):
    """What happens to the members of one record."""

    library: Any
    names: Mapping[str, str]
    """The new name for each old one."""
    inner: Mapping[str, Hints]
    """The members that contain records, by their old names."""
    defaults: Mapping[str, Any] = {}
    """The values of lacking members, by their old names."""
    added: Mapping[str, Any] = {}
    ignored: Collection[str] | None = ()
    """The members to drop. Any other unknown one raises ValidationError. None drops them all."""

    def hints(self) -> Hints:
        """Return the two structs. A member has the same attribute in both."""
        source, target = list[Any](), list[Any]()
        for at, (old, new) in enumerate(self.names.items()):
            hints = self.inner.get(old, UNCHANGED)
            source.append((f"_{at}", hints.source, msgspec.field(name=old, default=self._default(old))))
            target.append((f"_{at}", hints.target, msgspec.field(name=new, default=msgspec.UNSET)))
        for at, name in enumerate(self.ignored or ()):
            source.append((f"_ignored{at}", msgspec.Raw, msgspec.field(name=name, default=msgspec.UNSET)))
        for at, (name, value) in enumerate(self.added.items()):
            target.append((f"_added{at}", Any, msgspec.field(name=name, default=self._encoded(value))))
        return Hints(_struct(source, is_closed=self.ignored is not None), _struct(target, is_closed=False))

    def _default(self, name: str) -> Any:
        value = self.defaults.get(name, msgspec.UNSET)
        # Any other value of an inner member may have records. Being encoded, it fails in `convert`.
        return value if value in (msgspec.UNSET, None, []) else self._encoded(value)

    def _encoded(self, value: object) -> msgspec.Raw:
        return msgspec.Raw(self.library.encode(value))

    def decoder(self) -> Callable[[bytes], object]:
        """Return a function that only decodes a body, and raises ValidationError if it does not fit."""
        decode: Callable[[bytes], object] = self.library.Decoder(self.hints().source).decode
        return decode

    def function(self, otherwise: Callable[[bytes], bytes]) -> Callable[[bytes], bytes]:
        """Return the function that renames a body, and leaves one that does not fit the structs to `otherwise`."""
        source, target = self.hints()
        decode, encode = self.library.Decoder(source).decode, self.library.Encoder().encode
        astuple, count, is_flat = msgspec.structs.astuple, len(self.names), not self.inner

        def rename(body: bytes) -> Any:
            try:
                if is_flat:
                    # This takes a third less time than `convert`.
                    return encode(target(*astuple(decode(body))[:count]))
                return encode(msgspec.convert(decode(body), target, from_attributes=True))
            except msgspec.ValidationError:
                return otherwise(body)

        return rename


def _struct(fields: Iterable[Any], *, is_closed: bool) -> type:
    return msgspec.defstruct("Members", fields, gc=False, forbid_unknown_fields=is_closed)
