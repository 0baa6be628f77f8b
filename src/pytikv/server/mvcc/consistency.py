"""Check that the column families of a store are consistent with each other.

The three families are read once, in parallel and in the order of keys. `mvcc.key_rules` has the rules for a single key.
Values are not read. Memory is needed for the versions of one key and for the first `PROBLEMS_MAX` problems; the others
are only counted.

*Damage* makes reads wrong or breaks a promise. *Leftovers* only cost space. An expired lock is neither: crashes leave
them, and the next reader resolves them. For raw data in the default family, see `RawData`.

Pass a snapshot. In an engine that is written to, the families would be read at different times.
"""

from __future__ import annotations

import dataclasses
import enum
import heapq
import itertools
import operator
from collections.abc import Iterable, Iterator
from typing import Final

from pytikv.errors import StorageError, format_key
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, Reader
from pytikv.server.mvcc.key_rules import Grade, KeyCheck
from pytikv.server.mvcc.keys import split_data_key, wire_key
from pytikv.server.mvcc.records import decode_lock, decode_write

PROBLEMS_MAX: Final = 1000
_RAW_PREFIX: Final = b"r"


class RawData(enum.Enum):
    """Which part of the default family may contain raw keys."""

    NOWHERE = "nowhere"
    PREFIXED = "prefixed"
    """API v2: keys with the prefix ``r``. They are skipped."""
    ANYWHERE = "anywhere"
    """API v1: every key that is not a version of an encoded key counts as raw and is skipped."""


@dataclasses.dataclass(frozen=True, slots=True)
class Problem:
    """One problem."""

    grade: Grade
    key: bytes
    """The wire key, or the stored key if it cannot be decoded."""
    text: str

    def __str__(self) -> str:
        return f"{self.grade.value}: key {format_key(self.key)}: {self.text}"


@dataclasses.dataclass
class ConsistencyReport:
    """The result of `check_consistency`. `str(report)` is a text for people."""

    keys: int = 0
    locks: int = 0
    writes: int = 0
    values: int = 0
    raw: int = 0
    """Raw entries of the default family, which were skipped."""
    damage: int = 0
    leftovers: int = 0
    problems: list[Problem] = dataclasses.field(default_factory=list)
    """The first `PROBLEMS_MAX`."""

    @property
    def is_sound(self) -> bool:
        """Whether there is no damage."""
        return not self.damage

    def __str__(self) -> str:
        checked = f"{self.keys} keys with {self.locks} locks, {self.writes} records, {self.values} long values"
        head = f"{checked}: {self.damage} damaged, {self.leftovers} leftovers"
        hidden = self.damage + self.leftovers - len(self.problems)
        tail = [f"... and {hidden} more"] if hidden else []
        return "\n".join([head, *map(str, self.problems), *tail])

    def raise_for_damage(self) -> None:
        """Raise StorageError with the whole report if there is damage."""
        if self.damage:
            raise StorageError(f"the data of the store is inconsistent: {self}")

    def add(self, grade: Grade, key: bytes, text: str) -> None:
        """Add a problem."""
        if grade is Grade.DAMAGE:
            self.damage += 1
        else:
            self.leftovers += 1
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(Problem(grade, key, text))


def check_consistency(
    reader: Reader, start: bytes = b"", end: bytes = b"", *, raw: RawData = RawData.NOWHERE
) -> ConsistencyReport:
    """Check `[start, end)` (encoded keys) of the families default, lock and write.

    Reads all keys and records. Raises StorageError only if the engine cannot be read.
    """
    report = ConsistencyReport()
    locks = _locks(reader, start, end, report)
    writes = _writes(reader, start, end, report)
    values = _values(reader, start, end, raw, report)
    # The merge is stable, so the items of a key arrive in the order that `KeyCheck` needs.
    for key, items in itertools.groupby(heapq.merge(locks, writes, values, key=_key_of), _key_of):
        report.keys += 1
        _check_key(key, items, report)
    return report


_Item = tuple[bytes, str, int, bytes]
"""Encoded key, column family, timestamp (0 for a lock), and record."""
_key_of: Final = operator.itemgetter(0)


def _check_key(key: bytes, items: Iterable[_Item], report: ConsistencyReport) -> None:
    def report_problem(grade: Grade, text: str) -> None:
        report.add(grade, wire_key(key), text)

    check = KeyCheck(report_problem)
    for _, cf, ts, record in items:
        try:
            if cf == CF_LOCK:
                check.lock(decode_lock(record))
            elif cf == CF_WRITE:
                check.write(ts, decode_write(record))
            else:
                check.value(ts)
        except StorageError as error:
            text = str(error)
            if cf == CF_WRITE:
                text += f", at commit_ts {ts}"
            report_problem(Grade.DAMAGE, text)
    check.finish()


def _locks(reader: Reader, start: bytes, end: bytes, report: ConsistencyReport) -> Iterator[_Item]:
    for key, record in reader.scan(CF_LOCK, start, end):
        report.locks += 1
        try:
            wire_key(key)
        except StorageError as error:
            report.add(Grade.DAMAGE, key, f"{error}, in the lock family")
            continue
        yield key, CF_LOCK, 0, record


def _writes(reader: Reader, start: bytes, end: bytes, report: ConsistencyReport) -> Iterator[_Item]:
    last_valid = b""
    for stored, record in reader.scan(CF_WRITE, start, end):
        report.writes += 1
        try:
            key, commit_ts = split_data_key(stored)
            if key != last_valid:
                wire_key(key)
                last_valid = key
        except StorageError as error:
            report.add(Grade.DAMAGE, stored, f"{error}, in the write family")
            continue
        yield key, CF_WRITE, commit_ts, record


def _values(reader: Reader, start: bytes, end: bytes, raw: RawData, report: ConsistencyReport) -> Iterator[_Item]:
    # A cursor is used because a scan would also read the values.
    cursor = reader.cursor(CF_DEFAULT, start, end)
    found = cursor.seek(start)
    while found:
        stored = cursor.key()
        if raw is RawData.PREFIXED and stored.startswith(_RAW_PREFIX):
            report.raw += 1
        else:
            try:
                key, start_ts = split_data_key(stored)
                wire_key(key)
            except StorageError as error:
                if raw is RawData.ANYWHERE:
                    report.raw += 1
                else:
                    report.add(Grade.DAMAGE, stored, f"{error}, in the default family")
            else:
                report.values += 1
                yield key, CF_DEFAULT, start_ts, b""
        found = cursor.next()
