"""What the commands for keys and values share: how they select pairs, and how they print them."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, EncodingOption, JsonOption, RawOption, UrlOption
from pytikv.transfer.escape import escape, unescape
from pytikv.transfer.template import ENCODERS

if TYPE_CHECKING:
    from pytikv import RawClient, Snapshot


@dataclasses.dataclass(frozen=True)
class PairFlags:
    """The last options of a command that prints pairs. Raises Failure if they contradict each other."""

    raw: RawOption = False
    encoding: EncodingOption = "escaped"
    url: UrlOption = DEFAULT_URL
    as_json: JsonOption = False

    def __post_init__(self) -> None:
        if self.raw and self.as_json:
            raise Failure("--raw and --json cannot be combined", advice="use --json --encoding text", code=USAGE)
        if self.raw and self.encoding != "escaped":
            raise Failure("--raw and --encoding cannot be combined", code=USAGE)

    def text(self, data: bytes) -> str:
        """Format a key, or a value that is not raw."""
        try:
            return ENCODERS[self.encoding](data)
        except UnicodeDecodeError:
            raise Failure(
                f"{escape(data)[:80]} is not UTF-8 text", advice="use --encoding escaped, hex or base64"
            ) from None

    def value(self, data: bytes) -> str:
        """Format a value for a line of text."""
        return data.decode("utf-8", "backslashreplace") if self.raw else self.text(data)

    def record(self, key: bytes, value: bytes | None) -> dict[str, Any]:
        return {"key": self.text(key), "value": None if value is None else self.text(value)}

    def show(self, key: bytes, value: bytes | None) -> None:
        """Print a pair, or that the key does not exist."""
        if self.as_json:
            output.print_json(self.record(key, value))
        elif value is None:
            output.note(f"not found: {self.text(key)}")
        else:
            output.line(f"{self.text(key)}\t{self.value(value)}", raw=self.raw)


def scan_selected(
    view: RawClient | Snapshot, prefix: str, start: str, end: str, **options: Any
) -> Iterator[tuple[bytes, bytes]]:
    """Scan the keys with the prefix, or else those in the range. All three are escaped."""
    if prefix:
        return view.scan_prefix(unescape(prefix), **options)
    return view.scan(unescape(start), unescape(end), **options)
