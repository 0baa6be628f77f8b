"""What logs and spans may say about an error or a remark: never a value of a row, and by default no key.

The text of an error is shown only if its class is pytikv's and declares `_quotes_values = False`, or if it is an error
of the operating system. Any other error, also one of the program or of another library, appears with its class, code,
table and field.
Keys are taken out of every text, because they hold session tokens and mail addresses. After `log_keys(True)`, only the
keys of indexes are, because they contain values of rows.

A filter on the library's loggers applies this to all handlers. It sees only the arguments of a record, so pass an
error, a key or a `Quoting` text as an argument, and never format it into the message.
"""

import codecs
import logging
import re
import traceback
from typing import Final

from pytikv.errors import Outcome, TikvError
from pytikv.observe.key_owners import owner_of, shown_owner

LOGGERS: Final = (
    "pytikv",
    "pytikv.backup",
    "pytikv.export",
    "pytikv.load",
    "pytikv.server",
    "pytikv.server.cleanup",
    "pytikv.server.engine",
    "pytikv.server.gc",
    "pytikv.slow",
    "pytikv.wire.server",
)
"""A filter does not see the records of child loggers, so each one is listed."""

_SYSTEM_MODULES: Final = ("builtins", "socket", "ssl")
_NAMES: Final = ("table", "field", "index", "check")
# This matches what `format_key` returns.
_KEY: Final = re.compile(r"""(?<![\w'"])b(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")""")
# TiKV and PD write a key as upper-case hexadecimal digits, or as a list of bytes. Timestamps have no letter.
_STORE_KEY: Final = re.compile(r"\b(?=\d*[A-F])(?:[0-9A-F]{2}){4,}\b|(?<=key: )\[[\d, ]+\]")
_PLAIN_WORDS: Final = re.compile(r"(?:[A-Za-z_-]++(?:[ (),.:;]+|$))*")
_MAX_CAUSES: Final = 8

_logs_keys = False


def log_keys(on: bool) -> None:
    """Show keys in this process's logs, spans and metric labels from now on. By default, they show ``?``.

    Values and the keys of indexes stay hidden, and `redact_keys(True)` has precedence.
    """
    global _logs_keys
    _logs_keys = on


class Quoting(str):
    """A remark that quotes values. A log gets the text `redacted` instead."""

    __slots__ = ("redacted",)
    redacted: str


def quoting(text: str, redacted: str) -> Quoting:
    """Return `text` for the caller, together with its form for logs."""
    remark = Quoting(text)
    remark.redacted = redacted
    return remark


def with_values(text: str, *values: str) -> Quoting:
    """Return a remark in which a log shows ``?`` for each of some parts.

    >>> with_values("column 'pin' contains '1.250'", "'1.250'").redacted
    "column 'pin' contains ?"
    """
    redacted = text
    for value in sorted(values, key=len, reverse=True):
        redacted = redacted.replace(value, "?")
    return quoting(text, redacted)


def redacted_text(text: str) -> str:
    """Return what a log shows of a remark."""
    return text.redacted if isinstance(text, Quoting) else text


def quote_error(error: BaseException) -> Quoting:
    """Return the text of an error, to become a part of another one; see `containing`."""
    return quoting(str(error), redacted_error(error))


def quote_store(text: str) -> Quoting:
    """Return a store's message. Logs get only its first words, because it shows data as digits or in quotes.

    >>> quote_store("Mvcc(DefaultNotFound { key: [107, 49] })").redacted
    'Mvcc(DefaultNotFound ...'
    """
    words = _PLAIN_WORDS.match(text)
    head = words[0] if words else ""
    return quoting(text, text if head == text else f"{head}...")


def containing[E: TikvError](error: E, part: Quoting) -> E:
    """Note that the text of `error` contains `part`, and return the error. Its `__cause__` needs no such note."""
    if part and part != part.redacted:
        error._redactions = (*error._redactions, (str(part), part.redacted))
    return error


def free_of_values[E: TikvError](error: E) -> E:
    """Let logs show the text of one error, although others of its class quote values. Return the error."""
    error._quotes_values = False
    return error


def without_keys(text: str) -> str:
    """Replace the keys in a text by ``?``, followed by their table and index unless the text names these."""

    def replacement(found: re.Match[str]) -> str:
        key = codecs.decode(found[0][2:-1], "unicode_escape", "ignore").encode("latin-1", "ignore")
        owner = owner_of(key)
        if _logs_keys and (owner is None or owner[1] is None):
            return found[0]
        words = shown_owner(owner)
        return "?" if words in text else f"?{words}"

    return _KEY.sub(replacement, _STORE_KEY.sub("?", text))


def redacted_error(error: BaseException, causes: int = _MAX_CAUSES) -> str:
    """Return what a log or a span shows of an error."""
    if isinstance(error, OSError) and type(error).__module__ in _SYSTEM_MODULES:
        return _system_text(error)
    # A class of the program inherits that declaration, but has texts of its own.
    is_own = type(error).__module__.partition(".")[0] == "pytikv"
    if not is_own or getattr(error, "_quotes_values", True) or not causes:
        return _summary(error)
    text = str(error)
    for part, redacted in getattr(error, "_redactions", ()):
        text = text.replace(part, redacted)
    cause = error.__cause__
    if isinstance(cause, TikvError) and str(cause):
        text = text.replace(str(cause), redacted_error(cause, causes - 1))
    return without_keys(text) or type(error).__name__


def _system_text(error: OSError) -> str:
    """Return the reason that the system has given. A program may have put a value into a file name or its own text."""
    if error.errno is None or not isinstance(error.strerror, str):
        is_of_connection = isinstance(error, ConnectionError)
        return (is_of_connection and without_keys(str(error))) or type(error).__name__
    return f"[Errno {error.errno}] {error.strerror}"


def _summary(error: BaseException) -> str:
    kind = type(error).__name__
    if not isinstance(error, TikvError):
        return kind
    facts = [] if error.code == kind else [f"code {error.code}"]
    for fact in _NAMES:
        name = getattr(error, fact, None)
        if name and isinstance(name, str):
            facts.append(f"{fact} {name!r}")
    return f"{kind} ({', '.join(facts)})" if facts else kind


def _redacted_traceback(error: BaseException) -> str:
    """Return the frames of an error and of its causes, each with what `redacted_error` shows."""
    parts: list[str] = []
    one: BaseException | None = error
    while one is not None and len(parts) < _MAX_CAUSES:
        frames = "".join(traceback.format_tb(one.__traceback__))
        kind, text = type(one).__name__, redacted_error(one)
        last_line = text if text.startswith(kind) else f"{kind}: {text}"
        parts.append(f"Traceback (most recent call last):\n{frames}{last_line}")
        one = one.__cause__ if one.__suppress_context__ else one.__context__
    return "\n\nThis led to another exception:\n\n".join(reversed(parts))


class RedactedError(Exception):
    """Takes the place of an exception in a log record. Its text is the redacted traceback."""

    code: str = ""
    outcome: Outcome | None = None


def _stand_in(error: BaseException) -> RedactedError:
    stand_in = RedactedError(_redacted_traceback(error))
    stand_in.code = type(error).__name__
    if isinstance(error, TikvError):
        stand_in.code = error.code
        stand_in.outcome = error.outcome
    return stand_in


def _redacted_argument(argument: object) -> object:
    if isinstance(argument, BaseException):
        return redacted_error(argument)
    if isinstance(argument, str):
        return without_keys(redacted_text(argument))
    return argument


def _redact_record(record: logging.LogRecord) -> bool:
    if isinstance(record.args, tuple):
        record.args = tuple(map(_redacted_argument, record.args))
    # A handler that got the exception would show its text, and some also send the variables of its frames.
    if record.exc_info and record.exc_info[1] is not None:
        stand_in = _stand_in(record.exc_info[1])
        record.exc_info = RedactedError, stand_in, None
        record.exc_text = str(stand_in)
    return True


def redact_logs() -> None:
    """Add the filter to the library's loggers."""
    for name in LOGGERS:
        logging.getLogger(name).addFilter(_redact_record)
