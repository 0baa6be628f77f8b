"""What the commands for keys and values share: how they select pairs, and how they print them."""

from __future__ import annotations

import contextlib
import dataclasses
import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

import pytikv
from pytikv.client.raw.expiry_times import TimedPair, with_expiry_times
from pytikv.errors import ConfigError, TikvError, UnsupportedByServer
from pytikv.files.escape import escape, unescape
from pytikv.files.template import ENCODERS
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, EncodingOption, JsonOption, RawOption, UrlOption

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


# --- expiry -----------------------------------------------------------------------------------------------------------

_TIMED_KEYS: Final = 1000
_TIMED_BYTES: Final = 4 << 20


def has_ttl(kv: pytikv.RawClient) -> bool:
    """Return True if keys can expire in this store. Raises Failure if the store does not say."""
    try:
        kv.get_ttl(b"\0")
    except UnsupportedByServer:
        return False
    except ConfigError as error:
        raise Failure(str(error), advice="or add --no-expiry to leave out the expiry times", code=USAGE) from error
    return True


def timed(kv: pytikv.RawClient, pairs: Iterable[Pair]) -> Iterator[TimedPair]:
    """Yield the pairs with their expiry times. Pairs that are gone by then are left out."""
    for group in _groups(pairs):
        yield from with_expiry_times(group, kv.batch_get_ttl, kv.batch_get, time.time)


def _groups(pairs: Iterable[Pair]) -> Iterator[list[Pair]]:
    group: list[Pair] = []
    size = 0
    for key, value in pairs:
        group.append((key, value))
        size += len(key) + len(value)
        if len(group) >= _TIMED_KEYS or size >= _TIMED_BYTES:
            yield group
            group, size = [], 0
    yield group
