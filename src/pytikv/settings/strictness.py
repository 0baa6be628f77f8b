"""What `strict=True` means: the options that it implies, and the hazards for which it raises. No I/O.

A hazard is a situation in which a call could go on, but may give or store wrong data. The place that notices one
makes the error and calls `report`, which alone decides what follows. A strict client raises the error. Any other client
goes on, after the `Signal` of the hazard.

Programs of earlier releases must keep working, also with a strict client. So a new check of a released call that cannot
tell a right program from a wrong one is no hazard: it only warns, with `warn_caller`. Conflicts, lost leases and gaps
in logs are facts, and raise for every client.

A table is declared without a client, and several clients may use it. So a hazard of a declaration is reported at the
first use, and code that has no client is told by an argument `strict`.
"""

from __future__ import annotations

import enum
import logging
import warnings
from collections.abc import Callable
from typing import Final

from pytikv.introspection.frames import level_of_program

logger: Final = logging.getLogger("pytikv")


class Signal(enum.Enum):
    """How a client that is not strict tells of a hazard."""

    WARNING = enum.auto()
    LOG = enum.auto()
    NONE = enum.auto()
    """Not here: at most by a note in the call's result, or by one line of the log for all such calls."""


@enum.unique
class Hazard(enum.Enum):
    """The situations in which only a strict client raises."""

    # --- queries ---
    READ_BESIDE_TRANSACTION = "a table is given the client for a read inside a transaction's block", Signal.NONE

    # --- writes ---
    WRITE_BESIDE_TRANSACTION = "a table is given the client for a write inside a transaction's block", Signal.NONE

    # --- declarations ---
    IGNORED_DECLARATION = "a class declares a rule that its table does not keep", Signal.WARNING
    SHARED_TEXT_KEYS = "a check finds that the indexes of two tables have the same text keys", Signal.LOG

    # --- changed classes and stored values ---
    UNREVIEWED_CHANGE = "a class has changed in a way that can give wrong values", Signal.NONE
    LAZY_UPGRADE = "a table converts its rows when they are read", Signal.NONE
    CONVERTING_MIGRATION = "a migration converts rows by their version", Signal.NONE
    WRONG_ENTRY = "an index entry does not match its row, so queries may miss rows", Signal.LOG

    # --- the client ---
    REUSED_ITERATOR = "a retry gets a generator that has already given some of its items", Signal.WARNING

    def __init__(self, meaning: str, signal: Signal) -> None:
        self.meaning = meaning
        self.signal = signal


def report(
    hazard: Hazard,
    error: BaseException,
    *,
    strict: bool,
    text: str | None = None,
    category: type[Warning] = UserWarning,
    stacklevel: int = 1,
    log: logging.Logger = logger,
    show: Callable[[str], None] | None = None,
) -> None:
    """Raise `error` for a strict client. For others, give the signal of the hazard and return.

    The error must say what happened to the write, and what to write instead. `text` is the warning or the line of the
    log, if it differs from the error's. `category` and `stacklevel` are those of `warnings.warn`, seen from the caller.
    A command passes `show`, which prints the text instead.
    """
    if strict:
        raise error
    said = str(error) if text is None else text
    if show is not None:
        show(said)
    else:
        warnings.warn(said, category, stacklevel=level_of_program())


def warn_caller(text: str) -> None:
    """Give a UserWarning at the line of the program that has called pytikv, through whichever kind of client."""
    warnings.warn(text, stacklevel=level_of_program())
