"""Parse Excel's number formats that display a number as a code, such as `00000` or `000-00-0000`. No I/O.

A *code format* adds digits to the number, or puts text between its digits. Formats for amounts, with thousands
separators, a percent sign, a currency or a unit, are not code formats. The syntax is that of ECMA-376, part 1, 18.8.31.
"""

import decimal
import operator
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.files.cells import cell_text, significant

_TOKEN: Final = re.compile(r'"[^"]*"|\[[^\]]*\]|[\\_*].|.', re.DOTALL)
_CONDITION: Final = re.compile(r"\[(<=|>=|<>|<|>|=) *(-?\d+(?:\.\d+)?)\]")
_COMPARE: Final[dict[str, Callable[[float, float], bool]]] = {
    "<=": operator.le,
    ">=": operator.ge,
    "<>": operator.ne,
    "<": operator.lt,
    ">": operator.gt,
    "=": operator.eq,
}
_PLACEHOLDERS: Final = ("0", "#", "?")
_SPECIAL: Final = re.compile(r"[,%/@A-Za-z]")
"""Outside of quotes, these characters indicate a format for amounts, fractions or dates, or `General`."""
_MAX_CHARS: Final = 255  # Excel's own limit
_LARGEST: Final = 1e15


class _Digits(NamedTuple):
    """One section of a number format, split at its digit placeholders.

    `places` has the placeholders (`0`, `#` or `?`), and the last `decimals` of them follow the decimal point. `texts`
    has the literal text before each placeholder, and after the last one.
    """

    places: str
    texts: Sequence[str]
    decimals: int

    @property
    def is_code(self) -> bool:
        whole = len(self.places) - self.decimals
        is_padded = "0" in self.places[: max(whole - 1, 0)]
        # Spaces and apostrophes separate thousands in many countries.
        is_parted = any(text.strip().strip("'’") for text in self.texts[1:whole])
        return is_padded or is_parted or any(map(str.isdigit, self.texts[0]))

    def text(self, number: float) -> str | None:
        scaled = decimal.Decimal(cell_text(significant(number))).scaleb(self.decimals)
        if scaled != int(scaled):
            return None  # the format would hide digits
        digits = str(int(scaled) or "")
        extra = max(len(digits) - len(self.places), 0)
        places = zip(self.places, digits[extra:].rjust(len(self.places)), self.texts[1:], strict=True)
        shown = [(digit.strip() or place.strip("#?")) + text for place, digit, text in places]
        return (self.texts[0] + digits[:extra] + "".join(shown)).strip()


class _Section(NamedTuple):
    applies: Callable[[float], bool]
    digits: _Digits | None


class CodeFormat(NamedTuple):
    """A parsed number format that displays numbers as codes."""

    sections: Sequence[_Section]

    def text(self, number: float) -> str | None:
        """Return the text that a cell shows, or None if the number is negative or the text would hide digits."""
        if not 0 <= number < _LARGEST:
            return None
        digits = next((section.digits for section in self.sections if section.applies(number)), None)
        return None if digits is None else digits.text(number)


def code_format(format: str) -> CodeFormat | None:
    """Parse a number format. Return None if it does not display numbers as codes.

    >>> code_format("00000-0000").text(24941234), code_format("#,##0.00")
    ('02494-1234', None)
    """
    if len(format) > _MAX_CHARS:
        return None
    parts: list[list[str]] = [[]]
    for token in _TOKEN.findall(format):
        if token == ";":
            parts.append([])
        else:
            parts[-1].append(token)
    if not _CONDITION.search(format):
        del parts[1:]  # the others are for negative numbers, zero and texts
    sections = [_Section(_condition(tokens), _digits(tokens)) for tokens in parts]
    if any(one.digits and one.digits.is_code for one in sections):
        return CodeFormat(sections)
    return None


def code_styles(formats: Mapping[int, str], styles: Sequence[int]) -> dict[int, CodeFormat]:
    """Return the code format of each cell style that has one, by the index of the style.

    `formats` has the number formats by id, and `styles` has the format id of each style.
    """
    codes = {id: code_format(format) for id, format in formats.items()}
    return {style: code for style, id in enumerate(styles) if (code := codes.get(id))}


def _condition(tokens: Sequence[str]) -> Callable[[float], bool]:
    match = next(filter(None, map(_CONDITION.fullmatch, tokens)), None)
    if match is None:
        return lambda _: True
    compare, bound = _COMPARE[match[1]], float(match[2])
    return lambda number: compare(number, bound)


def _digits(tokens: Sequence[str]) -> _Digits | None:
    """Parse one section of a format. Return None unless it has only digit placeholders and literal text."""
    places, texts, point = "", [""], None
    for token in tokens:
        if _SPECIAL.fullmatch(token):
            return None
        if token in _PLACEHOLDERS:
            places += token
            texts.append("")
            continue
        if token == "." and point is None:
            point = len(places)
        texts[-1] += _literal(token)
    decimals = "" if point is None else places[point:]
    if places and not decimals.strip("0"):
        return _Digits(places, texts, len(decimals))
    return None


def _literal(token: str) -> str:
    """Return the text of a token. Colours, conditions and padding have none."""
    if token[0] == '"':
        return token[1:-1]
    if token[0] == "\\":
        return token[1:]
    return "" if token[0] in "[_*" else token
