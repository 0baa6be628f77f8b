"""The limits for configuration documents in YAML, JSON and TOML, and the functions that check them. No I/O.

Every reader of a user's configuration goes through this module. Without limits, a small file can exhaust the stack by
its nesting, or the memory by YAML aliases or dotted TOML keys. The limits are checked before or during parsing, because
the parsers themselves are what would run out.
"""

import dataclasses
import re
import tomllib
from collections.abc import Iterator, Mapping
from typing import Any, Final

from pytikv.errors import ConfigError, InvalidArgument

MAX_BYTES: Final = 8 << 20
MAX_NODES: Final = 100_000
"""The most keys and values. A list or a mapping is a value too."""
MAX_DEPTH: Final = 100
"""The most lists and mappings that may enclose each other."""

# A closing quote is optional, so that an unclosed string is scanned only once.
_TOML_TOKEN: Final = re.compile(
    r'"""(?:[^"\\]++|\\.|"(?!""))*+"{0,5}'
    r"|'''(?:[^']++|'(?!''))*+'{0,5}"
    r'|"(?:[^"\\\n]++|\\.)*+"?'
    r"|'[^'\n]*+'?"
    r"|#[^\n]*+"
    r"|\n\s*+"
    r"|[\[\]{}=,.]",
    re.DOTALL,
)


class LimitExceeded(ValueError):
    """A document is over a limit. The message lacks its subject: the caller puts the document's name before it."""


def too_deep() -> LimitExceeded:
    """Return the error for a document over `MAX_DEPTH`."""
    return LimitExceeded(f"is nested more than {MAX_DEPTH} levels deep, which is the limit for a configuration")


@dataclasses.dataclass(slots=True)
class Extent:
    """The size of the part of a document that has been read so far."""

    nodes: int = 0
    size: int = 0

    def add(self, *, nodes: int = 0, size: int = 0, depth: int = 0) -> None:
        """Count a part that reaches down to the level `depth`. Raises LimitExceeded."""
        self.nodes += nodes
        self.size += size
        if depth > MAX_DEPTH:
            raise too_deep()
        if self.nodes > MAX_NODES:
            raise LimitExceeded(f"has more than {MAX_NODES:,} keys and values, which is the limit for a configuration")
        if self.size > MAX_BYTES:
            raise LimitExceeded(f"is larger than {MAX_BYTES >> 20} MiB, which is the limit for a configuration")


def check_limits(document: object) -> None:
    """Raise LimitExceeded if a parsed document is over a limit. A shared object counts each time that it appears."""
    extent = Extent(nodes=1)
    pending = [(document, 1)]
    while pending:
        value, depth = pending.pop()
        if isinstance(value, str):
            extent.add(size=len(value))
        elif isinstance(value, Mapping):
            extent.add(nodes=2 * len(value), depth=depth)
            pending.extend((one, depth + 1) for pair in value.items() for one in pair)
        elif isinstance(value, list | tuple):
            extent.add(nodes=len(value), depth=depth)
            pending.extend((one, depth + 1) for one in value)


def parse_toml(text: str) -> dict[str, Any]:
    """Parse TOML. Raises LimitExceeded, or another ValueError if the text is not TOML."""
    _check_toml(text)
    table = tomllib.loads(text)
    check_limits(table)
    return table


def to_toml(values: Mapping[str, Any], what: str = "the configuration") -> str:
    """Return `values` as TOML. Raises ConfigError, or InvalidArgument with a message that begins with `what`."""
    try:
        import tomli_w
    except ImportError:
        raise ConfigError(
            f'{what} cannot be written without tomli-w: install "pytikv[server]" or "pytikv[k8s]"'
        ) from None
    try:
        check_limits(values)
    except LimitExceeded as error:
        raise InvalidArgument(f"{what} {error}") from None
    try:
        return tomli_w.dumps(values)
    except (TypeError, ValueError) as error:
        raise InvalidArgument(f"{what} cannot be written as TOML: {error}") from None


def toml_marks(text: str) -> Iterator[tuple[str, int, int]]:
    """Yield the punctuation and the line breaks outside strings and comments.

    Each comes with the position after it, and with the number of brackets and braces that are open there. A line break
    includes the white space that follows it.
    """
    depth = 0
    for token in _TOML_TOKEN.finditer(text):
        mark = text[token.start()]
        if mark in "[{":
            depth += 1
        elif mark in "]}":
            depth -= 1
        if mark not in "\"'#":
            yield mark, token.end(), depth


def _check_toml(text: str) -> None:
    """Refuse what is surely over a limit. `tomllib` recurses for brackets, and is quadratic in the dots of a key."""
    extent = Extent()
    extent.add(size=len(text))
    dots = 0
    for mark, _, depth in toml_marks(text):
        if mark == ".":
            dots += 1
            extent.add(depth=dots)
            continue
        if mark == "=" or (mark == "]" and depth == 0):
            extent.add(nodes=1 + dots)
        elif mark == ",":
            extent.add(nodes=1)
        elif mark in "[{":
            extent.add(depth=depth)
        dots = 0
