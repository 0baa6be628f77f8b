"""`lower` and `casefold` by Unicode 14.0.0, whichever version Python has. No I/O.

Python's own methods learn new letters with each version of Unicode. Two programs would then compute different index
entries for one row, so that one of them could neither find nor delete the other's entry.
"""

from __future__ import annotations

import functools
import re
import unicodedata
from collections.abc import Iterable
from typing import Final

from pytikv.model.records import unicode_14

UNICODE_VERSION: Final = "14.0.0"

_IS_NATIVE: Final = unicodedata.unidata_version == UNICODE_VERSION
_SIGMA: Final = "\N{GREEK CAPITAL LETTER SIGMA}"
_FINAL_SIGMA: Final = "\N{GREEK SMALL LETTER FINAL SIGMA}"


def lower(text: str) -> str:
    """Return what `str.lower` returns in Python 3.11."""
    if _IS_NATIVE or text.isascii():
        return str.lower(text)
    if _SIGMA in text:
        text = re.sub(_SIGMA, _sigma_in_context, text)
    return text.translate(_mapping(unicode_14.LOWER))


def casefold(text: str) -> str:
    """Return what `str.casefold` returns in Python 3.11."""
    if _IS_NATIVE or text.isascii():
        return str.casefold(text)
    return text.translate(_mapping(unicode_14.LOWER, unicode_14.FOLDED))


def _sigma_in_context(match: re.Match[str]) -> str:
    """Apply Unicode's condition Final_Sigma: a sigma has another small letter at the end of a word."""
    text, at = match.string, match.start()
    follows_letter = _next_is_cased(text, reversed(range(at)))
    if follows_letter and not _next_is_cased(text, range(at + 1, len(text))):
        return _FINAL_SIGMA
    return _SIGMA


def _next_is_cased(text: str, places: Iterable[int]) -> bool:
    for at in places:
        if text[at] not in _characters(unicode_14.IGNORABLE):
            return text[at] in _characters(unicode_14.CASED)
    return False


@functools.cache
def _characters(table: str) -> frozenset[str]:
    return frozenset(chr(code) for word in table.split() for code in _code_points(word))


@functools.cache
def _mapping(*tables: str) -> dict[int, str]:
    """Return the argument for `str.translate`. A later table overrides an earlier one."""
    found = {}
    for word in " ".join(tables).split():
        source, _, target = word.partition(":")
        codes = _code_points(source)
        first_result = [int(digits, 16) for digits in target.split("+")]
        for code in codes:
            found[code] = "".join(chr(result + code - codes.start) for result in first_result)
    return found


def _code_points(word: str) -> range:
    span, _, step = word.partition("/")
    first, _, last = span.partition("-")
    return range(int(first, 16), int(last or first, 16) + 1, int(step or 1))
