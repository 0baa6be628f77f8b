"""Compare one-line calls with the versions in the store.

A one-line call tells no timestamps. But its token shows which versions it wrote, and so their order. These rules hold:

* a write that succeeded has exactly one version, one that reported NOT_APPLIED has none, and no write has two;
* a write commits after all that had ended before it began, because watches deliver changes in that order;
* each version of a row follows from the one before it, and no two rows have one name at the same time;
* a write is refused only if its own id or name was taken at some time during the call;
* each key is linearizable, and the registers have snapshot isolation together with the competitors' transactions.

A deletion has no token, so the deletions of a key are only counted.
"""

import dataclasses
import itertools
import math
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from pytikv.errors import KeyExists, Outcome
from pytikv.model import RowExists, UniqueViolation
from pytikv.testing import linearizability
from pytikv.testing.history import History, Kind, Operation, Status
from pytikv.testing.isolation import Txn, TxnHistory, TxnStatus, check_isolation
from tests.simulation.sharing.callers import Call, Calls, numbers_in
from tests.simulation.sharing.one_line_calls import OneLineCalls, Seat
from tests.simulation.txn_workload import parse
from tests.support.table_parts import row_key_of


class Version(NamedTuple):
    """A version of a key. `number` identifies its value, and is None for a deletion."""

    key: bytes
    commit_ts: int
    number: int | None
    row: Seat | None
    txn: Txn | None
    """The competitor's transaction of `txn_workload`, if the writer was one."""


@dataclasses.dataclass
class VersionJudge:
    """`history` has the settled transactions of `txn_workload`. `stored` has `(key, start_ts, commit_ts, value)`."""

    workload: OneLineCalls
    calls: Calls
    history: TxnHistory
    stored: list[tuple[bytes, int, int, bytes | None]]

    def __post_init__(self) -> None:
        txns = {txn.id_ts or txn.start_ts: txn for txn in self.history if not txn.stale}
        self._by_key: dict[bytes, list[Version]] = defaultdict(list)
        self._by_number: dict[int | None, list[Version]] = defaultdict(list)
        for key, start_ts, commit_ts, value in sorted(self.stored, key=lambda version: version[2]):
            if self.workload.is_subject(key):
                row = self.workload.row_of(value) if value and self.workload.is_row(key) else None
                version = Version(key, commit_ts, _number_of(key, row or value), row, txns.get(start_ts))
                self._by_key[key].append(version)
                self._by_number[version.number].append(version)

    def problems(self) -> list[str]:
        found = [problem for call in self.calls for problem in self._problems_of(call)]
        found += [*self._deletions(), *self._commit_order(), *self._shared_names()]
        # The checkers rely on the rules above.
        return found or [*self._linearizability(), *self._isolation()]

    # --- single calls -------------------------------------------------------------------------------------------------

    def _problems_of(self, call: Call) -> Iterator[str]:
        versions = self._by_number[call.number]
        has_written = call.is_write and call.name != "delete" and not self._found_nothing(call)
        if len(versions) > 1 or any(version.key != call.key for version in versions):
            yield f"{call}: it has the versions {versions}"
        elif call.outcome is not Outcome.UNDETERMINED and bool(versions) != (has_written and call.has_succeeded):
            yield f"{call}: it was {'applied' if versions else 'not applied'}"
        elif versions and versions[0].row is not None and not self._follows(call, versions[0]):
            yield f"{call}: it wrote {versions[0].row} over {self._before(versions[0])}"
        if isinstance(call.error, KeyExists) and not self._is_rightly_refused(call):
            yield f"{call}: neither its id nor its name {call.given.get('name')!r} was taken"
        if isinstance(call.result, Seat) and not self._is_stored(call, call.result):
            yield f"{call}: that is not a version of the row that it asked for"

    def _found_nothing(self, call: Call) -> bool:
        """Return True if a call has returned that its key or row does not exist."""
        reads = call.name in ("get", "update", "rename") or (call.name == "delete" and self.workload.is_row(call.key))
        return reads and call.has_succeeded and not call.result

    def _before(self, version: Version) -> Version | None:
        versions = self._by_key[version.key]
        at = versions.index(version)
        return versions[at - 1] if at else None

    def _follows(self, call: Call, version: Version) -> bool:
        before = self._before(version)
        old, new = before and before.row, version.row
        if call.name in ("insert", "put"):
            return (new.name, new.count) == (call.given["name"], 0) and (old is None or call.name == "put")
        name = call.given["name"] if call.name == "rename" or old is None else old.name
        return old is not None and (new.name, new.count) == (name, old.count + 1)

    def _is_stored(self, call: Call, row: Seat) -> bool:
        is_wanted = row.name == call.given["name"] if call.name == "by" else row.id == call.given["id"]
        number = call.number if call.is_write else _number_of(call.key, row)
        return is_wanted and [version.row for version in self._by_number[number]] == [row]

    def _is_rightly_refused(self, call: Call) -> bool:
        if isinstance(call.error, RowExists):
            # The check of linearizability shows whether the row existed.
            return call.name == "insert"
        if not isinstance(call.error, UniqueViolation) or call.error.value != (call.given["name"],):
            return False
        others = (versions for key, versions in self._by_key.items() if key != call.key)
        return any(self._may_have_name(versions, call) for versions in others)

    def _may_have_name(self, versions: list[Version], call: Call) -> bool:
        """Return True if the row with these versions may have had the name of `call` during that call."""
        for at, version in enumerate(versions):
            if version.row and version.row.name == call.given["name"] and self._writer(version).began < call.ended:
                ends = [self._writer(later).ended or math.inf for later in versions[at + 1 :] if later.row]
                if min(ends, default=math.inf) > call.began:
                    return True
        return False

    def _writer(self, version: Version) -> Call:
        return self.calls.by_number[version.number]

    # --- several calls ------------------------------------------------------------------------------------------------

    def _deletions(self) -> Iterator[str]:
        deletes = defaultdict(list)
        for call in self.calls:
            if call.name == "delete" and call.outcome is not Outcome.NOT_APPLIED and not self._found_nothing(call):
                deletes[call.key].append(call)
        for key in dict.fromkeys([*deletes, *self._by_key]):
            count = sum(version.number is None and version.txn is None for version in self._by_key[key])
            if not sum(call.has_succeeded for call in deletes[key]) <= count <= len(deletes[key]):
                yield f"{key!r} was deleted {count} times, by these calls: {'; '.join(map(str, deletes[key]))}"

    def _commit_order(self) -> Iterator[str]:
        written = [(call, version.commit_ts) for call in self.calls for version in self._by_number[call.number]]
        ended = [(call.ended, commit_ts, str(call)) for call, commit_ts in written if call.ended]
        txns = (txn for txn in self.history if txn.ended and txn.start_ts and not txn.stale)
        ended += [(txn.ended, txn.commit_ts or txn.start_ts, txn.name) for txn in txns]
        ended.sort(reverse=True)
        newest = 0, ""
        for call, commit_ts in sorted(written, key=lambda pair: pair[0].began):
            while ended and ended[-1][0] < call.began:
                newest = max(newest, ended.pop()[1:])
            if commit_ts <= newest[0]:
                yield f"{call}: it committed at {commit_ts}, but this ended before, at {newest[0]}: {newest[1]}"

    def _shared_names(self) -> Iterator[str]:
        rows = [version for key, versions in self._by_key.items() if self.workload.is_row(key) for version in versions]
        names: dict[bytes, str] = {}
        for commit_ts, versions in itertools.groupby(sorted(rows, key=_commit_ts), _commit_ts):
            for version in versions:
                names.pop(version.key, None)
                names |= {version.key: version.row.name} if version.row else {}
            if len(set(names.values())) < len(names):
                yield f"two rows have one name at {commit_ts}: {names}"
                return

    # --- the checkers -------------------------------------------------------------------------------------------------

    def _linearizability(self) -> Iterator[str]:
        writes = [self._as_swap(version) for versions in self._by_key.values() for version in versions]
        others = [self._as_operation(call) for call in self.calls if not self._by_number[call.number]]
        report = linearizability.check(History(filter(None, writes + others)))
        if report.verdict is not linearizability.Verdict.LINEARIZABLE:
            yield report.describe()

    def _as_swap(self, version: Version) -> Operation | None:
        """Return a write as a swap of the version before it. That fixes the order, and keeps the search short."""
        if version.txn is not None:
            process, began, ended = version.txn.process, version.txn.begun, version.txn.ended
        elif version.number is not None:
            process, began, ended = version.number, self._writer(version).began, self._writer(version).ended
        else:
            return None
        before, status = self._before(version), Status.OK if ended else Status.UNDETERMINED
        old, new = _register(before and before.number), _register(version.number)
        return Operation(process, Kind.CAS, version.key, began, new, old, old, True, ended, status)

    def _as_operation(self, call: Call) -> Operation | None:
        """Return what a call without a version of its own has seen or deleted."""
        operation = Operation(call.number, Kind.GET, call.key, call.began, returned=call.ended, status=Status.OK)
        if isinstance(call.error, RowExists):
            return dataclasses.replace(operation, kind=Kind.PUT_IF_ABSENT)
        if self._found_nothing(call):
            return operation
        if call.name == "delete" and call.outcome is not Outcome.NOT_APPLIED:
            status = Status.OK if call.has_succeeded else Status.UNDETERMINED
            return dataclasses.replace(operation, kind=Kind.DELETE, status=status)
        if call.is_write or call.result is None:
            return None
        key = row_key_of(self.workload.table, call.result.id) if call.name == "by" else call.key
        return dataclasses.replace(operation, key=key, read=_register(_number_of(key, call.result)))

    def _isolation(self) -> Iterator[str]:
        """Add the calls on registers to the history, each as a transaction without start_ts, and check it."""
        history = self.history
        for call in self.calls:
            versions = self._by_number[call.number]
            if _is_register(call.key) and (versions or (call.name == "get" and call.has_succeeded)):
                txn = history.begin(call.number, note="one-line call")
                txn.status, txn.begun, txn.ended = TxnStatus.COMMITTED, call.began, call.ended
                if versions:
                    txn.write(call.key, call.number)
                    txn.commit_ts = versions[0].commit_ts
                else:
                    txn.read(call.key, parse(call.key, call.result))
        for version in self._by_number[None]:
            if _is_register(version.key) and version.txn is None:
                txn = history.begin(-1, stale=True, note="one-line delete")
                txn.status, txn.begun, txn.commit_ts = TxnStatus.COMMITTED, 0, version.commit_ts
                txn.write(version.key, None)
        if not (report := check_isolation(history)).ok:
            yield report.describe()


def _number_of(key: bytes, value: Any) -> int | None:
    return numbers_in(value.value.encode())[0] if isinstance(value, Seat) else parse(key, value)


def _register(number: int | None) -> bytes | None:
    return None if number is None else b"%d" % number


def _is_register(key: bytes) -> bool:
    return key.startswith(b"r-")


def _commit_ts(version: Version) -> int:
    return version.commit_ts
