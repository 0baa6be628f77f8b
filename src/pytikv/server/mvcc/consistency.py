"""Check that the column families of a store are consistent with each other.

The three families are read once, in parallel and in the order of keys.
Values are not read. Memory is needed for the versions of one key and for the first `PROBLEMS_MAX` problems; the others
are only counted.

*Damage* makes reads wrong or breaks a promise. *Leftovers* only cost space. An expired lock is neither: crashes leave
them, and the next reader resolves them. For raw data in the default family, see `RawData`.

Pass a snapshot. In an engine that is written to, the families would be read at different times.
"""

import dataclasses
import enum
import heapq
import itertools
import operator
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from pytikv.errors import StorageError, format_key
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, Reader
from pytikv.server.mvcc.keys import split_data_key, wire_key
from pytikv.server.mvcc.records import Lock, LockType, Write, WriteType, decode_lock, decode_write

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


# --- key rules --------------------------------------------------------------------------------------------------------
# Rules for the lock, the write records and the long values of one key.
#
# `KeyCheck` takes the lock of a key, then its write records from newest to oldest, then the start timestamps of its
# long values, and reports problems. It keeps only timestamps. Wrong requests of a client cannot make a sound store
# break these rules, with two exceptions: a commit (by ResolveLock) at a timestamp below the start, and the commit of a
# key on which the transaction was rolled back before a late prewrite.
#
# * A transaction has at most one record or a lock on a key, never both. There are two exceptions, because pessimistic
#   transactions do not check every record: a late lock request may take a pessimistic lock after the commit, and a late
#   prewrite may lock a key after its rollback. Transactions that meet such a lock resolve it.
# * A PUT has a value, in the record or in ``default``. Other records have none.
# * A commit is above its start timestamp, a rollback at its start timestamp.
# * The lock of an optimistic transaction starts above every commit on its key. A pessimistic lock has a for_update_ts
#   above them. Otherwise a conflict was missed, and an update may be lost.
# * The last change noted in a record is the next older PUT or DELETE, because readers jump there. That change may be
#   missing if nothing older is left, because it was then garbage-collected.
# * A gc_fence is on a commit that was rewritten for a rollback, and lies above that commit.
#
# Sources: TiKV components/txn_types/src/{lock,write}.rs, src/storage/txn/actions.


class Grade(enum.Enum):
    """The severity of a problem."""

    DAMAGE = "damage"
    """Reads may be wrong, or a promise of a transaction is broken."""
    LEFTOVER = "leftover"
    """Only costs space."""


ReportProblem = Callable[[Grade, str], None]
_CHANGES = (WriteType.PUT, WriteType.DELETE)


class KeyCheck:
    """Checks one key. Calls `report(grade, text)` for each problem."""

    __slots__ = ("_claims", "_lock", "_may_be_late", "_needs_value", "_report", "_seen")

    def __init__(self, report: ReportProblem) -> None:
        self._report = report
        self._lock: Lock | None = None
        self._seen: dict[int, str] = {}
        """Transactions with a record or lock, and its description."""
        self._may_be_late: set[int] = set()
        """Pessimistic transactions that have prewritten the key, perhaps after their rollback."""
        self._needs_value: dict[int, str] = {}
        """Transactions that need a long value, and the description of their record or lock."""
        self._claims: list[tuple[int, int]] = []
        """(commit_ts, last_change_ts) of newer records whose last change was not reached yet."""

    def _damage(self, text: str) -> None:
        self._report(Grade.DAMAGE, text)

    # --- the lock -----------------------------------------------------------------------------------------------------

    def lock(self, lock: Lock) -> None:
        """Check the key's lock."""
        self._lock = lock
        if lock.is_shared and not lock.members:
            self._damage("the container of shared locks is empty")
        for one in lock.members if lock.is_shared else (lock,):
            self._take_lock(one)

    def _take_lock(self, lock: Lock) -> None:
        what = f"the {lock.lock_type.name} lock of transaction {lock.start_ts}"
        if not lock.is_pessimistic_lock:
            self._seen[lock.start_ts] = what
            if lock.is_pessimistic_txn:
                self._may_be_late.add(lock.start_ts)
        if not lock.start_ts:
            self._damage("a lock has no start_ts")
        self._check_value(what, lock, is_put=lock.lock_type is LockType.PUT)

    def _check_value(self, what: str, record: Lock | Write, *, is_put: bool) -> None:
        if is_put and record.short_value is None:
            self._needs_value[record.start_ts] = what
        elif not is_put and record.short_value is not None:
            self._damage(f"{what} has a value")

    def _against_lock(self, commit_ts: int, write: Write) -> None:
        """Report a commit that the lock's transaction should have treated as a conflict."""
        lock = self._lock
        if lock is None or lock.is_shared or write.start_ts == lock.start_ts:
            return
        if lock.is_pessimistic_lock:
            if commit_ts > lock.for_update_ts:
                self._damage(f"the commit at {commit_ts} is above for_update_ts {lock.for_update_ts} of the lock")
        elif not lock.is_pessimistic_txn and commit_ts > lock.start_ts:
            self._damage(f"the commit at {commit_ts} is above start_ts {lock.start_ts} of the optimistic lock")

    # --- write records ------------------------------------------------------------------------------------------------

    def write(self, commit_ts: int, write: Write) -> None:
        """Check the next older write record."""
        what = f"the {write.write_type.name} record at {commit_ts}"
        earlier = self._seen.get(write.start_ts)
        is_late = write.write_type is WriteType.ROLLBACK and write.start_ts in self._may_be_late
        if earlier is not None and not is_late:
            self._damage(f"transaction {write.start_ts} has {earlier} and {what}")
        self._seen[write.start_ts] = what
        if write.write_type is WriteType.ROLLBACK:
            self._rollback(what, commit_ts, write)
        else:
            self._commit(what, commit_ts, write)
        self._last_change(commit_ts, write)

    def _rollback(self, what: str, commit_ts: int, write: Write) -> None:
        if commit_ts != write.start_ts:
            self._damage(f"{what} belongs to transaction {write.start_ts}")
        if write.short_value is not None and not write.is_protected:
            self._damage(f"{what} has a value")
        if write.has_overlapped_rollback or write.gc_fence is not None:
            self._damage(f"{what} has fields that only commits have")

    def _commit(self, what: str, commit_ts: int, write: Write) -> None:
        if commit_ts <= write.start_ts:
            self._damage(f"{what} is not above its start_ts {write.start_ts}")
        self._check_value(what, write, is_put=write.write_type is WriteType.PUT)
        if write.has_overlapped_rollback and commit_ts in self._seen and commit_ts not in self._may_be_late:
            self._damage(f"transaction {commit_ts} has {self._seen[commit_ts]} and a rollback noted in {what}")
        if write.gc_fence is not None and (not write.has_overlapped_rollback or 0 < write.gc_fence <= commit_ts):
            self._damage(f"{what} has the impossible gc_fence {write.gc_fence}")
        self._against_lock(commit_ts, write)

    def _last_change(self, commit_ts: int, write: Write) -> None:
        if write.write_type not in _CHANGES:
            if write.versions_to_last_change:
                self._claims.append((commit_ts, write.last_change_ts))
            return
        for claimant, change_ts in self._claims:
            if change_ts == 0:
                if write.write_type is WriteType.PUT:
                    self._damage(f"the record at {claimant} claims that no value precedes it, but {commit_ts} has one")
            elif change_ts != commit_ts:
                self._damage(f"the last change before {claimant} is at {commit_ts}, not at {change_ts}")
        self._claims.clear()

    # --- values -------------------------------------------------------------------------------------------------------

    def value(self, start_ts: int) -> None:
        """Check the start_ts of a long value."""
        if self._needs_value.pop(start_ts, None) is None:
            owner = self._seen.get(start_ts)
            text = "which nothing refers to" if owner is None else f"which {owner} does not need"
            self._report(Grade.LEFTOVER, f"a long value of transaction {start_ts}, {text}")

    def finish(self) -> None:
        """Report missing values, at the end of the key."""
        for start_ts, what in self._needs_value.items():
            self._damage(f"{what} has no value at start_ts {start_ts}")
