"""Analyse single transactions and keys: who wrote each version, and in which order.

First, each transaction is checked by itself (*internal consistency*): it must read its own writes, but not before it
makes them, and repeated reads must agree. What remains are its *external reads*, of versions from other transactions.
Then each key is checked: every version that was read must have been written by some transaction, which did not abort
(G1a), and must be its last write of that key (G1b).

*Visible* transactions took effect: committed transactions, and undetermined transactions if somebody read one of their
writes. The writes of other transactions are ignored.

*Version order.* A list contains its own history. The longest list that was read of a key gives the order of versions,
and every other read must be a prefix of that list. Appends that took effect but are not in that list come last.
Registers are ordered by commit_ts if it is known, and by transactions that read one version and wrote another. The
initial version is before all others. If a key was ever deleted, reading None may mean the initial version or a
deletion; such reads are left to `timestamps`.

A *lost update* is also detected here: two visible transactions read the same version of a key and both wrote the key.
For pessimistic transactions only locking reads count, since only these return the newest version.
"""

import dataclasses
import itertools
from collections import defaultdict
from collections.abc import Hashable, Iterator
from typing import Any, Final

from pytikv.testing.isolation.txns import Anomaly, Finding, Op, OpKind, Txn, TxnHistory, TxnStatus

INITIAL: Final = "(initial)", -1
"""The version of a key before the first write."""

Version = Hashable


@dataclasses.dataclass(frozen=True, slots=True)
class Seen:
    """An external read. `value` does not include the transaction's own writes."""

    txn: Txn
    key: bytes
    value: Any
    locked: bool
    is_list: bool


@dataclasses.dataclass(slots=True)
class KeyVersions:
    """The versions of one key, with the writer of each and the later versions."""

    key: bytes
    writer: dict[Version, Txn] = dataclasses.field(default_factory=dict)
    after: dict[Version, list[Version]] = dataclasses.field(default_factory=dict)
    reads: list[tuple[Seen, Version]] = dataclasses.field(default_factory=list)

    def follow(self, *chain: Version) -> None:
        """Record that each of these versions comes after the one before it."""
        for earlier, later in itertools.pairwise(chain):
            self.after.setdefault(earlier, []).append(later)


@dataclasses.dataclass(slots=True)
class Observations:
    """All results. `visible` contains the numbers of the transactions that took effect."""

    reads: list[Seen]
    visible: set[int]
    keys: list[KeyVersions]
    findings: list[Finding]


def observe(history: TxnHistory) -> Observations:
    """Analyse all transactions and keys. Raises ValueError if a value was written to a key twice (see `txns`)."""
    findings: list[Finding] = []
    reads = [seen for txn in history for seen in _external_reads(txn, findings)]
    writers = _writers(history)
    by_key: dict[bytes, list[Seen]] = defaultdict(list)
    for seen in reads:
        by_key[seen.key].append(seen)
    visible = {txn.number for txn in history if txn.status is TxnStatus.COMMITTED} | _noticed(by_key, writers)
    lists = {op.key for txn in history for op in txn.ops if op.kind in (OpKind.APPEND, OpKind.READ_LIST)}
    keys = []
    for key in dict.fromkeys([*by_key, *writers]):
        view = _KeyView(key, by_key.get(key, []), writers.get(key, {}), visible, findings)
        keys.append(view.list_versions() if key in lists else view.register_versions())
    findings += [finding for versions in keys for finding in _lost_updates(versions)]
    return Observations(reads, visible, keys, findings)


# --- one transaction --------------------------------------------------------------------------------------------------


def _external_reads(txn: Txn, findings: list[Finding]) -> Iterator[Seen]:
    """Check a transaction by itself, and yield its external reads, once for each key and kind of read."""
    bases: dict[tuple[bytes, bool], Any] = {}
    last: dict[bytes, Any] = {}
    own: dict[bytes, list[Any]] = {}
    written = {key: {value for value in values if value is not None} for key, values in txn.writes().items()}
    for op in txn.ops:
        if op.kind in (OpKind.APPEND, OpKind.WRITE):
            own.setdefault(op.key, []).append(op.value)
            continue
        is_list = op.kind is OpKind.READ_LIST
        place = op.key, op.locked and txn.pessimistic
        if op.key in own:
            if not _shows_own(op, own[op.key], last.get(op.key)):
                findings.append(_internal(txn, op, f"after it wrote {own[op.key]!r}"))
            elif is_list and op.key not in last:
                # The transaction appended without reading, so the prefix is from other transactions.
                last[op.key] = op.value[: len(op.value) - len(own[op.key])]
                if not written[op.key].isdisjoint(last[op.key]):
                    findings.append(_internal(txn, op, f"after it wrote {own[op.key]!r}"))
                yield Seen(txn, op.key, last[op.key], place[1], True)
            continue
        if place in bases:
            if bases[place] != op.value:
                findings.append(_internal(txn, op, f"but read {bases[place]!r} before"))
            continue
        bases[place] = last[op.key] = op.value
        if op.key in written and not written[op.key].isdisjoint(op.value if is_list else (op.value,)):
            findings.append(_internal(txn, op, "before it wrote that"))
        yield Seen(txn, op.key, op.value, place[1], is_list)


def _shows_own(op: Op, own: list[Any], base: Any) -> bool:
    if op.kind is OpKind.READ:
        return bool(op.value == own[-1])
    if base is not None:
        return bool(op.value == (*base, *own))
    return bool(op.value[-len(own) :] == tuple(own))


def _internal(txn: Txn, op: Op, why: str) -> Finding:
    return Finding(Anomaly.INTERNAL, f"{txn.name} did {op.describe()}, {why}", (txn,))


# --- writers ----------------------------------------------------------------------------------------------------------

_Writers = dict[Any, tuple[Txn, bool]]
"""For one key: the writer of each value, and whether the value was the writer's last write of that key."""


def _writers(history: TxnHistory) -> dict[bytes, _Writers]:
    found: dict[bytes, _Writers] = {}
    for txn in history:
        for key, values in txn.writes().items():
            of_key = found.setdefault(key, {})
            for position, value in enumerate(values):
                version: Version = ("deleted", txn.number, position) if value is None else value  # keep deletions apart
                if version in of_key:
                    raise ValueError(f"{value!r} was written twice to {key!r}, so reads of it have no unique writer")
                of_key[version] = txn, position == len(values) - 1
    return found


def _noticed(by_key: dict[bytes, list[Seen]], writers: dict[bytes, _Writers]) -> set[int]:
    """Return the undetermined transactions whose writes were read."""
    noticed: set[int] = set()
    for key, reads in by_key.items():
        of_key = writers.get(key, {})
        undetermined = {value: t.number for value, (t, _) in of_key.items() if t.status is TxnStatus.UNDETERMINED}
        if undetermined:
            for seen in reads:
                values = seen.value if seen.is_list else (seen.value,)
                noticed.update(undetermined[value] for value in values if value in undetermined)
    return noticed


# --- one key ----------------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class _KeyView:
    """The reads and writers of one key, and the anomalies found in them."""

    key: bytes
    reads: list[Seen]
    writers: _Writers
    visible: set[int]
    findings: list[Finding]

    def __post_init__(self) -> None:
        writer = {version: txn for version, (txn, _) in self.writers.items() if txn.number in self.visible}
        self.versions = KeyVersions(self.key, writer)

    def _find(self, anomaly: Anomaly, text: str, *txns: Txn) -> None:
        self.findings.append(Finding(anomaly, f"on {self.key!r}, {text}", tuple(dict.fromkeys(txns))))

    def _judge(self, seen: Seen, value: Any, *, is_last: bool) -> bool:
        """Return whether a read could see the version `value`. Otherwise record the anomaly."""
        found = self.writers.get(value)
        if found is None:
            self._find(Anomaly.GARBAGE, f"{seen.txn.name} read {value!r}, which nobody wrote", seen.txn)
            return False
        writer, is_final = found
        if writer.status is TxnStatus.ABORTED:
            self._find(Anomaly.G1A, f"{seen.txn.name} read {value!r} of {writer.name}, which aborted", seen.txn, writer)
            return False
        if is_last and not is_final:
            text = f"{seen.txn.name} read {value!r}, which {writer.name} wrote and then changed again"
            self._find(Anomaly.G1B, text, seen.txn, writer)
        return True

    # --- lists --------------------------------------------------------------------------------------------------------

    def list_versions(self) -> KeyVersions:
        """Order the versions by the longest list that was read."""
        if not self.reads:
            self._order_list(())
            return self.versions
        owner = max(self.reads, key=lambda seen: len(seen.value))
        longest = owner.value
        self._judge_longest(owner, longest)
        for seen in self.reads:
            if longest[: len(seen.value)] != seen.value:
                self._judge_incompatible(seen, longest, owner)
                continue
            if seen.value and seen is not owner:
                self._judge_end(seen)
            self.versions.reads.append((seen, seen.value[-1] if seen.value else INITIAL))
        self._order_list(longest)
        return self.versions

    def _judge_longest(self, owner: Seen, longest: tuple[Any, ...]) -> None:
        if len(set(longest)) < len(longest):
            twice = sorted({repr(value) for value in longest if longest.count(value) > 1})
            self._find(Anomaly.DUPLICATE, f"{owner.txn.name} read {', '.join(twice)} more than once", owner.txn)
        for position, value in enumerate(longest):
            self._judge(owner, value, is_last=position == len(longest) - 1)

    def _judge_end(self, seen: Seen) -> None:
        found = self.writers.get(seen.value[-1])
        # An aborted writer was already reported for the longest list.
        if found is not None and found[0].status is not TxnStatus.ABORTED:
            self._judge(seen, seen.value[-1], is_last=True)

    def _judge_incompatible(self, seen: Seen, longest: tuple[Any, ...], owner: Seen) -> None:
        for position, value in enumerate(seen.value):
            if value not in longest:
                self._judge(seen, value, is_last=position == len(seen.value) - 1)
        reads = f"{seen.txn.name} read {list(seen.value)}, {owner.txn.name} read {list(longest)}"
        self._find(Anomaly.INCOMPATIBLE, f"{reads}: neither is a prefix of the other", seen.txn, owner.txn)

    def _order_list(self, longest: tuple[Any, ...]) -> None:
        known = [value for value in dict.fromkeys(longest) if value in self.versions.writer]
        self.versions.follow(INITIAL, *known)
        last: Version = known[-1] if known else INITIAL
        beyond: set[int] = set()
        in_longest = set(longest)
        for value, txn in self.versions.writer.items():
            if value not in in_longest and txn.number not in beyond:
                beyond.add(txn.number)
                self.versions.follow(last, value)

    # --- registers ----------------------------------------------------------------------------------------------------

    def register_versions(self) -> KeyVersions:
        """Order the versions by commit_ts, and by what their writers had read."""
        ever_deleted = any(isinstance(version, tuple) for version in self.writers)
        read_before: dict[int, Version] = {}
        for seen in self.reads:
            if seen.value is None:
                if ever_deleted:
                    continue
                version: Version = INITIAL
            elif self._judge(seen, seen.value, is_last=True):
                version = seen.value
            else:
                continue
            self.versions.reads.append((seen, version))
            read_before[seen.txn.number] = version
        self._order_register(read_before)
        return self.versions

    def _order_register(self, read_before: dict[int, Version]) -> None:
        finals = [(version, txn) for version, txn in self.versions.writer.items() if self.writers[version][1]]
        stamped = [(txn.commit_ts, n, version) for n, (version, txn) in enumerate(finals) if txn.commit_ts is not None]
        self.versions.follow(INITIAL, *(version for _, _, version in sorted(stamped)))
        for version, txn in finals:
            before = read_before.get(txn.number)
            if before is not None and before != INITIAL:
                self.versions.follow(before, version)
            elif txn.commit_ts is None:
                self.versions.follow(INITIAL, version)


def _lost_updates(versions: KeyVersions) -> Iterator[Finding]:
    writers = {txn.number for txn in versions.writer.values()}
    updaters: dict[Version, dict[int, Txn]] = {}
    for seen, version in versions.reads:
        promised = seen.locked or not seen.txn.pessimistic
        if promised and seen.txn.number in writers:
            updaters.setdefault(version, {})[seen.txn.number] = seen.txn
    for version, txns in updaters.items():
        if len(txns) > 1:
            names = " and ".join(txn.name for txn in txns.values())
            value = "the initial version" if version == INITIAL else repr(version)
            text = f"on {versions.key!r}, {names} all read {value} and wrote the key"
            yield Finding(Anomaly.LOST_UPDATE, text, tuple(txns.values()))
