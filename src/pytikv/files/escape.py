r"""Convert keys and values to text that people can read and type.

Printable ASCII stays as it is, a backslash becomes ``\\`` and any other byte ``\xNN``. In the other direction, other
backslashes are ordinary text (``C:\temp``), and characters beyond ASCII become UTF-8. Undecodable bytes of a command
line keep their value (surrogateescape). `unescape(escape(data)) == data` for all bytes.
"""

import re

_TABLE = {code: f"\\x{code:02x}" for code in (*range(0x20), *range(0x7F, 0x100))} | {0x5C: "\\\\"}
_SPECIAL = re.compile(rb"[^ -\[\]-~]")
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|\\)")
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def escape(data: bytes) -> str:
    r"""Return `data` as printable ASCII.

    >>> print(escape(b"user\x00\\1"))
    user\x00\\1
    """
    text = data.decode("latin-1")
    return text.translate(_TABLE) if _SPECIAL.search(data) else text


def printable(text: str, form: str = "\\x{:02x}") -> str:
    r"""Return `text` with its control characters escaped by the format string `form`. Tabs and line feeds stay.

    >>> print(printable("\x1b[2Jé"))
    \x1b[2Jé
    """
    return _CONTROLS.sub(lambda match: form.format(ord(match[0])), text)


def unescape(text: str) -> bytes:
    r"""Return the bytes for an escaped string. This is the inverse of `escape`.

    >>> unescape(r"user\x00\\1")
    b'user\x00\\1'
    """
    data = text.encode("utf-8", "surrogateescape")
    return _ESCAPE.sub(_byte, data) if "\\" in text else data


def has_escapes(text: str) -> bool:
    """Return True if `unescape` would replace a part of `text`."""
    return "\\" in text and _ESCAPE.search(text.encode("utf-8", "surrogateescape")) is not None


def _byte(match: re.Match[bytes]) -> bytes:
    return bytes([int(match[1], 16)]) if match[1] else b"\\"
