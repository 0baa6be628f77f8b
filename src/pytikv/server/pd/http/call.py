"""One request to PD's HTTP API: its parameters, its JSON, and errors in the forms that PD uses.

PD has two forms of errors: a JSON string, and for some invalid input an object with `code`, `msg` and `data`. Each
endpoint uses the form that PD uses there. Texts about numbers, hex strings and JSON are those of Go's standard library,
because programs search for them.
"""

import binascii
import dataclasses
import json
import re
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import parse_qs

from pytikv.rt.interface import Runtime
from pytikv.server.http import HttpRequest
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.settings import Settings

_MAX_U64: Final = (1 << 64) - 1
_MAX_I64: Final = (1 << 63) - 1
_GO: Final[dict[type, str]] = {
    dict: "map[string]interface {}",
    list: "[]map[string]interface {}",
    str: "string",
}
_KINDS: Final = {dict: "object", list: "array", str: "string", bool: "bool", int: "number", float: "number"}


class PageError(Exception):
    """An HTTP error: the status, and what PD returns as JSON, usually a string."""

    def __init__(self, status: int, text: Any) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


def bad_request(text: str) -> PageError:
    """Return an error about invalid input in the form of a string."""
    return PageError(400, text)


def input_error(text: str) -> PageError:
    """Return an error about invalid input in the form of an object."""
    return PageError(400, {"code": "input", "msg": text, "data": {}})


@dataclasses.dataclass(frozen=True, slots=True)
class Call:
    """A request. `parts` are the variable segments of its path. `coordinator`: None if PD does not schedule."""

    rt: Runtime
    pd: PdServer
    settings: Settings
    request: HttpRequest
    parts: tuple[bytes, ...] = ()
    coordinator: Coordinator | None = None

    def values(self, name: str) -> list[str]:
        """Return all values of a parameter of the query. Each character stands for one byte, as in Latin-1."""
        return parse_qs(self.request.query.decode("latin-1"), True, encoding="latin-1").get(name, [])

    def value(self, name: str) -> str:
        """Return the first value of a parameter, or an empty string."""
        return next(iter(self.values(name)), "")

    @property
    def path_name(self) -> str:
        """The name in the path."""
        return self.parts[0].decode("utf-8", "replace")

    def path_id(self, error: Callable[[str], PageError] = input_error) -> int:
        """Return the id in the path. Raises PageError, created by `error`."""
        return go_number(self.parts[0].decode("latin-1"), error=error)

    def limit(self) -> int:
        """Return the parameter ``limit``, with PD's default and maximum. Raises PageError."""
        return min(go_number(self.value("limit") or "16", "Atoi"), 10_240)

    def key(self, name: str) -> bytes:
        """Return a parameter that is a key: its bytes, or with ``format=hex`` in hex. Raises PageError."""
        return self.as_key(self.value(name).encode("latin-1"))

    def as_key(self, data: bytes) -> bytes:
        """Decode a key according to the parameter ``format``. Raises PageError."""
        return unhex(data.decode("latin-1")) if self.value("format") == "hex" else data

    def json[T](self, kind: type[T], error: Callable[[str], PageError] = input_error) -> T:
        """Return the body, which must be of type `kind`. Raises PageError, created by `error`."""
        try:
            value = json.loads(self.request.body)
            # Python also reads numbers and characters that are not JSON. They must not come back in a response.
            json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
        except json.JSONDecodeError as why:
            is_cut = why.pos >= len(why.doc.rstrip()) or why.msg.startswith("Unterminated")
            raise error("unexpected end of JSON input" if is_cut else f"invalid JSON: {why}") from None
        except (ValueError, RecursionError) as why:
            raise error(f"invalid JSON: {why}") from None
        if not isinstance(value, kind):
            found = "null" if value is None else _KINDS[type(value)]
            raise error(f"json: cannot unmarshal {found} into Go value of type {_GO[kind]}")
        return value


Page = Callable[[Call], Any]
"""An endpoint. It returns a response, or a value for a response in JSON."""


def go_number(text: str, function: str = "ParseUint", error: Callable[[str], PageError] = bad_request) -> int:
    """Parse a number like Go's `strconv`. Only ``ParseUint`` refuses a sign.

    Raises PageError, which `error` creates from Go's text.
    """
    signed = function != "ParseUint"
    problem = f'strconv.{function}: parsing "{text}": '
    if re.fullmatch(r"[-+]?[0-9]+" if signed else r"[0-9]+", text, re.ASCII) is None:
        raise error(f"{problem}invalid syntax")
    if len(text) > 24 or not -_MAX_I64 - 1 <= int(text) <= (_MAX_I64 if signed else _MAX_U64):
        raise error(f"{problem}value out of range")
    return int(text)


def is_number(value: object) -> bool:
    """Return whether a JSON value is a number."""
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def unhex(text: str, status: int = 400) -> bytes:
    """Decode a hex string. Raises PageError with Go's text."""
    try:
        return binascii.unhexlify(text.encode("latin-1", "replace"))
    except binascii.Error:
        strange = re.search(r"[^0-9A-Fa-f]", text)
        if strange is None:
            raise PageError(status, "encoding/hex: odd length hex string") from None
        character = strange.group()
        shown = f"U+{ord(character):04X} '{character}'"
        raise PageError(status, f"encoding/hex: invalid byte: {shown}") from None
