"""The parts of a stored fingerprint, and how two fingerprints are compared. No I/O.

The parts are joined by `+`. pytikv 0.2.0 computes and compares only the first two, so they keep their rules, and
releases with either version agree about an unchanged class. The others are left out if they would add nothing.

A part of a function without source begins with the Python version, and is compared only with those of that version.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

NOTHING: Final = "-"
"""A part in which nothing counts. It equals the absence of a fingerprint."""


class Fingerprint(str):
    """The fingerprint of code in this program."""

    logic = ""
    """The digest of the code without its messages, if known. Stored texts must not change, so they lack it."""

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)


class Parts(NamedTuple):
    """The digests of one value."""

    first_source: str
    """Like `source`, by the rules of pytikv 0.2.0."""
    first_values: str
    """Like `values`, by the rules of pytikv 0.2.0."""
    first_of_file: str
    """What that version had for `first_source` if `--tables` named a file."""
    source: str
    """The digest of the code."""
    values: str
    """The digest of the code and the values that it reads."""
    portable: str
    """Like `source`, without what may depend on the version of a library."""

    @staticmethod
    def decode(text: str) -> Parts:
        """Read a fingerprint of any version. An empty text stands for none."""
        parts = (text or NOTHING).split("+")
        if len(parts) >= len(Parts._fields):
            return Parts(*parts[: len(Parts._fields)])
        source, values = parts[0], parts[-1]
        return Parts(source, values, source, source, values, source)

    def encode(self) -> str:
        """Return the fingerprint to store."""
        return self.first if Parts.decode(self.first) == self else "+".join(self)

    @property
    def first(self) -> str:
        """The whole fingerprint as pytikv 0.2.0 computes it."""
        if self.first_values == self.first_source:
            return self.first_source
        return f"{self.first_source}+{self.first_values}"


def changed_labels(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    """Return the labels of the fingerprints that were added, removed or changed."""
    return [label for label in sorted({*old, *new}) if not _is_same(old.get(label, ""), new.get(label, ""))]


def _is_same(old: str, new: str) -> bool:
    short, long = sorted(((text or NOTHING).split("+") for text in (old, new)), key=len)
    if len(long) < len(Parts._fields):
        return _match(short, long)
    parts = Parts.decode("+".join(long))
    present = [parts.source, parts.values]
    if len(short) >= len(Parts._fields):
        other = Parts.decode("+".join(short))
        return _match([other.source, other.values], present)
    # The short one may be of pytikv 0.2.0, which has not looked at all that counts now.
    forms = [present, [parts.first_source, parts.first_values]]
    if parts.first_of_file != parts.first_source:
        forms.append([parts.first_of_file])
    return any(_match(short, form) for form in forms)


def _match(old: list[str], new: list[str]) -> bool:
    """Compare the parts that both have."""
    return all(map(_is_same_part, old, new))


def _is_same_part(old: str, new: str) -> bool:
    old_python, new_python = old.rpartition(":")[0], new.rpartition(":")[0]
    if old_python and new_python and old_python != new_python:
        return True
    return old == new
