"""Put the number keys of stored maps in ascending order before they are decoded. No I/O.

Stored maps are sorted by the bytes of their keys, so JSON has 100 before 20. That order stays, since equal values must
have equal bytes in all releases. Sorting comes before decoding, so validators see the order that the program gets.
"""

from __future__ import annotations

import collections
import contextlib
import decimal
import typing
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from pytikv._properties import cached_property
from pytikv.introspection.libraries import is_root_model
from pytikv.model.records.hints import arms, is_a, member_hints, reachable, stored_hints

Decode = Callable[[Any], Any]


def with_sorted_keys(decode: Decode, hint: Any, library: Any) -> Decode:
    """Return a decoder that first sorts the number keys within a type. `library` is msgspec's JSON or MessagePack."""
    sorter = _Sorter([hint], library)
    if not sorter.is_needed:
        return decode
    return lambda body: decode(sorter.sort(body))


class _Sorter:
    """Sorts within encoded values that have one of some types. Inner sorters are made late: a type may be recursive."""

    def __init__(self, hints: Iterable[Any], library: Any) -> None:
        self._library = library
        self._arms = [arm for hint in hints for arm in _stored_arms(hint)]
        self.is_needed = any(_has_number_keys(inner) for arm in self._arms for inner in reachable(arm))
        self._maps = [arm for arm in self._arms if is_a(arm, Mapping)]
        self._is_numbered = bool(self._maps) and all(map(_has_number_keys, self._maps))
        self._split = library.Decoder(dict[Any, msgspec.Raw] | list[msgspec.Raw]).decode

    def sort(self, encoded: Any) -> Any:
        if not self.is_needed:
            return encoded
        try:
            parts = self._split(encoded)
        except (ValueError, TypeError):
            return encoded  # it is no container, or the decoder will refuse it
        if isinstance(parts, list):
            parts = list(map(self._elements.sort, parts))
        else:
            parts = {key: self._members.get(key, self._values).sort(parts[key]) for key in self._ordered(parts)}
        return msgspec.Raw(self._library.encode(parts))

    def _ordered(self, keys: Iterable[Any]) -> Iterable[Any]:
        if self._is_numbered:
            with contextlib.suppress(ArithmeticError):  # NaN, or a text that a validator converts
                return sorted(keys, key=lambda key: decimal.Decimal(str(key)))
        return keys

    @cached_property
    def _elements(self) -> _Sorter:
        hints = [hint for arm in self._arms for hint in member_hints(arm).values() or typing.get_args(arm)]
        return _Sorter(hints, self._library)

    @cached_property
    def _values(self) -> _Sorter:
        return _Sorter([hint for arm in self._maps for hint in typing.get_args(arm)[1:]], self._library)

    @cached_property
    def _members(self) -> dict[str, _Sorter]:
        hints = collections.defaultdict(list)
        for arm in self._arms:
            for name, hint in stored_hints(arm).items():
                hints[name].append(hint)
        return {name: _Sorter(found, self._library) for name, found in hints.items()}


def _stored_arms(hint: Any) -> list[Any]:
    """Return the alternatives of a type, and those of its root models, which are stored as their values."""
    found = arms(hint)
    roots = [member_hints(arm)["root"] for arm in found if is_root_model(arm)]
    return found + [arm for root in roots for arm in arms(root)]


def _has_number_keys(arm: Any) -> bool:
    arguments = typing.get_args(arm)
    # The order of an OrderedDict is part of its value.
    if not is_a(arm, Mapping) or is_a(arm, collections.OrderedDict) or not arguments:
        return False
    return all(is_a(key, (int, float, decimal.Decimal)) for key in arms(arguments[0]))
