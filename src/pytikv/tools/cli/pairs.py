"""What the commands for keys and values share: how they select pairs, and how they print them."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import pytikv
from pytikv.errors import ConfigError, TikvError, UnsupportedByServer, format_key
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, EncodingOption, JsonOption, RawOption, UrlOption
from pytikv.transfer.escape import escape, unescape
from pytikv.transfer.template import ENCODERS

if TYPE_CHECKING:
    from pytikv import RawClient, Snapshot
    from pytikv.client.pages import Pair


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


# --- omissions --------------------------------------------------------------------------------------------------------
# Notes on what `scan` and `export` leave out, so that nobody takes their output for a backup.

_LOOK_S: Final = 2.0
_TABLE_KEY: Final = r"\x02"
"""In the keys of a table, this byte comes before its name."""
_KEYS_ASKED: Final = 5000
"""A TTL takes a request for each key, which would make a large export many times slower."""


def has_transactional_data(kv: pytikv.RawClient, prefix: str, start: str, end: str) -> bool:
    """Return whether there are transactional keys with the prefix, or else in the range. All three are escaped."""
    # A note must not fail a command that has done its work. Stores with API v1ttl, for one, have no transactions.
    with contextlib.suppress(TikvError), pytikv.deadline(_LOOK_S), pytikv.TransactionClient.connect(kv) as db:
        # This isolation level ignores locks, so the look changes nothing.
        snapshot = db.snapshot(isolation="RC", keys_only=True)
        return next(scan_selected(snapshot, prefix, start, end, limit=1), None) is not None
    return False


def note_transactional_data(kv: pytikv.RawClient, prefix: str, start: str, end: str) -> None:
    """Say so if `has_transactional_data`."""
    if has_transactional_data(kv, prefix, start, end):
        output.note(
            "the store also has transactional data, such as tables, which this command does not show; "
            "`pytikv table ls` lists the tables, and `pytikv backup` saves everything"
        )
    elif prefix and has_transactional_data(kv, _TABLE_KEY + prefix, "", ""):
        output.note("the store has a table with such a name, which this command does not show; see `pytikv table ls`")


def noting_expiry(kv: pytikv.RawClient, pairs: Iterable[Pair]) -> Iterator[Pair]:
    """Pass the pairs on, and warn at the end that expiry times are lost, unless the pairs are known not to expire."""
    keys: list[bytes] = []
    rest = iter(pairs)
    for pair in islice(rest, _KEYS_ASKED + 1):
        keys.append(pair[0])
        yield pair
    try:
        ttls = kv.batch_get_ttl(keys)
    except (UnsupportedByServer, ConfigError):
        yield from rest
        return
    yield from rest
    key = next((key for key, ttl in ttls.items() if ttl), None)
    if key is not None or len(keys) > _KEYS_ASKED:
        which = "keys may expire" if key is None else f"keys such as {format_key(key)} expire"
        output.note(f"{which}, but the file has no expiry times; `pytikv backup` keeps them")
