"""Fingerprints of what a description cannot express: functions, classes and other objects of the program.

They are digests of the texts that `introspection.code_texts` makes. The source of a constant does not always show its
value. So the code of a table's class, which may compute the entries of indexes, also gets a digest with the values that
it reads. `fingerprint_parts` has the stored form.

The description has a hash of each validator, serializer, hook, computed default, upgrade, index function and unknown
annotation. It covers the source, the values of constants and settings, and the helpers in the same package or beside
it. It ignores comments, formatting, type hints and the names of variables. pytikv reads the source when the `Table` is
created. Without the source it hashes the bytecode, which is comparable only within one version of Python.

A `default_factory` counts as constant if it uses only literals, globals in capitals, and record classes without code.
pytikv calls such a factory to describe the class, but never a *computed* one, such as `date.today`.
"""

from __future__ import annotations

import sys
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.introspection.code_texts import HelperReader, LogicReader, Reader, Rules, Types, ValueReader
from pytikv.model.description.sources import classes_within
from pytikv.model.description.stored_form import checksum
from pytikv.model.inferred.description.fingerprint_parts import NOTHING, Fingerprint, Parts
from pytikv.model.records.fields import kind_of
from pytikv.model.records.scalars import BY_CLASS

REVISION: Final = 2
"""Raise it when an unchanged class gets another `Parts.source`, or clients would refuse that class."""


def _is_record(cls: type) -> bool:
    return kind_of(cls) is not None


TYPES: Final = Types(BY_CLASS, _is_record, classes_within)


def fingerprint(value: Any, owner: type | None = None) -> str:
    """Return a short text that changes with a value or its code.

    Functions may use methods of `owner` and of the classes within it. Without an owner, as for a computed default, a
    constant counts only by its source, since its value may differ in each run.
    """
    source, values = _digests(value, owner, Rules.PRESENT)
    return _with_logic(Parts(*_first_digests(value, owner), source, values, source), value, owner)


def partial_fingerprint(found: list[Any], owner: type, *, counted: list[Any], portable: list[Any]) -> str:
    """Like `fingerprint` of `found`, of which only some count, and only some are the same with any libraries."""
    source, values = _digests(counted, owner, Rules.PRESENT) if counted else (NOTHING, NOTHING)
    of_portable = _digest(Reader(owner, Rules.PRESENT, TYPES), portable) if portable else NOTHING
    return _with_logic(Parts(*_first_digests(found, owner), source, values, of_portable), counted, owner)


def _with_logic(parts: Parts, value: Any, owner: type | None) -> Fingerprint:
    found = Fingerprint(parts.encode())
    if owner is None:
        return found
    reader = LogicReader(owner, Rules.PRESENT, TYPES)
    try:
        text = reader.helpers([value])
    except Exception:  # an object may raise anything when it is looked at
        pass_interrupt()
        return found
    if not reader.has_bytecode and not reader.reads_errors:
        found.logic = checksum(text.encode(errors="backslashreplace"))
    return found


def helper_text(code: list[Any], owner: type) -> str:
    """Return a text that changes with the functions of a class, and with any method that they may call."""
    try:
        return HelperReader(owner, Rules.PRESENT, TYPES).helpers(code)
    except Exception:  # an object may raise anything when it is looked at
        pass_interrupt()
        return ""


def _first_digests(value: Any, owner: type | None) -> tuple[str, str, str]:
    return *_digests(value, owner, Rules.FIRST), _digest(Reader(owner, Rules.FIRST_OF_FILE, TYPES), value)


def _digests(value: Any, owner: type | None, rules: Rules) -> tuple[str, str]:
    """Return the digests without and with the values that code reads."""
    of_source = _digest(Reader(owner, rules, TYPES), value)
    if owner is None:
        return of_source, of_source
    reader = ValueReader(owner, rules, TYPES)
    _digest(reader, value)  # finds the classes, which a function may get from a helper that is read after it
    return of_source, _digest(reader, value)


def _digest(reader: Reader, value: Any) -> str:
    reader.seen.clear()
    try:
        text = reader.text(value)
    except Exception:  # an object may raise anything when it is looked at, and a table must work all the same
        pass_interrupt()
        text = type(value).__name__
    digest = checksum(text.encode(errors="backslashreplace"))
    if reader.has_bytecode:
        return f"{sys.implementation.cache_tag}:{digest}"
    return digest
