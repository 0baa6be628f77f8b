"""Check snapshot isolation directly, if timestamps are known: every read must match its snapshot.

These are TiKV's promises:

* a plain read at start_ts returns the newest version with commit_ts <= start_ts, of a committed transaction;
* a locking read of a committed pessimistic transaction returns the version just before its own;
* first committer wins: if an optimistic transaction wrote a key, no other version of the key lies between its start_ts
  and commit_ts;
* start_ts < commit_ts, start_ts is unique, and all versions of a key have different commit_ts;
* real time: if a transaction begins after another transaction's commit has returned, its start_ts is larger than the
  other's start_ts and not smaller than its commit_ts. (They may be equal, since an async commit chooses its own
  commit_ts. Causal commits promise nothing to later transactions, and reads at a chosen timestamp are not bound by
  earlier transactions.)

For an undetermined transaction without commit_ts, reads give bounds: the transaction committed before a reader that saw
its writes, and after the versions that it replaced. If the bounds contradict each other, no commit_ts would explain the
reads. A read of None shows its deletion only if the snapshot had a value that nobody else can have deleted. When lists
are compared, its elements are left out; `graph` checks their order. Transactions without start_ts are not
checked.
"""

import dataclasses
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from pytikv.testing.isolation.observations import Observations, Seen
from pytikv.testing.isolation.txns import Anomaly, Finding, Txn, TxnHistory, TxnStatus


def check_timestamps(history: TxnHistory, seen: Observations) -> list[Finding]:
    """Return all contradictions between timestamps and reads."""
    snapshots = _Snapshots(history, seen)
    return [
        *_impossible(history),
        *_real_time(history),
        *(finding for read in seen.reads if read.txn.start_ts is not None for finding in snapshots.judge(read)),
        *snapshots.crossed_bounds(),
        *snapshots.conflicts(),
    ]


@dataclasses.dataclass(slots=True)
class _Key:
    """The versions of a key in commit_ts order. `values` are the whole lists, or the register's values."""

    stamps: list[int] = dataclasses.field(default_factory=list)
    txns: list[Txn] = dataclasses.field(default_factory=list)
    values: list[Any] = dataclasses.field(default_factory=list)
    floating: dict[Any, Txn] = dataclasses.field(default_factory=dict)  # values with an unknown commit_ts
    deleters: list[Txn] = dataclasses.field(default_factory=list)  # may have deleted the key, at an unknown time

    def deleters_before(self, read: Seen) -> list[Txn]:
        """Return the undetermined transactions whose deletion `read` may have seen."""
        ts = (read.txn.commit_ts if read.locked else read.txn.start_ts) or 0
        return [txn for txn in self.deleters if txn is not read.txn and (txn.start_ts or 0) < ts]


class _Snapshots:
    """The content of every key at every timestamp."""

    def __init__(self, history: TxnHistory, seen: Observations) -> None:
        self._keys: dict[bytes, _Key] = defaultdict(_Key)
        self._lists = {read.key for read in seen.reads if read.is_list}
        self._lower: dict[Txn, list[tuple[int, str]]] = defaultdict(list)
        self._upper: dict[Txn, list[tuple[int, str]]] = defaultdict(list)
        stamped = [t for t in history if t.commit_ts is not None and t.status is not TxnStatus.ABORTED]
        for txn in sorted(stamped, key=lambda t: t.commit_ts or 0):
            assert txn.commit_ts is not None
            for name, values in txn.writes().items():
                key = self._keys[name]
                before = key.values[-1] if key.values else ()
                key.stamps.append(txn.commit_ts)
                key.txns.append(txn)
                key.values.append((*before, *values) if name in self._lists else values[-1])
        for txn in history:
            if txn.status is TxnStatus.UNDETERMINED and txn.commit_ts is None:
                for name, values in txn.writes().items():
                    versions = self._keys[name]
                    versions.floating.update((value, txn) for value in values if value is not None)
                    if values[-1] is None:
                        versions.deleters.append(txn)

    # --- reads --------------------------------------------------------------------------------------------------------

    def judge(self, read: Seen) -> Iterator[Finding]:
        """Compare an external read with its snapshot."""
        key = self._keys[read.key]
        txn = read.txn
        # `at` is the index of the version that the read must return, or -1 for the initial version.
        if not read.locked:
            assert txn.start_ts is not None
            at, moment = bisect_right(key.stamps, txn.start_ts) - 1, f"at its start_ts {txn.start_ts}"
        elif txn.commit_ts is not None and txn.status is TxnStatus.COMMITTED:
            at, moment = bisect_left(key.stamps, txn.commit_ts) - 1, f"before its commit_ts {txn.commit_ts}"
        else:
            return
        expected = key.values[at] if at >= 0 else (() if read.is_list else None)
        value = read.value
        if read.is_list:
            value = tuple(element for element in value if element not in key.floating)
        elif value in key.floating:
            self._bound(key.floating[value], key, at, read)
            return
        if value == expected:
            return
        if value is None and (deleters := key.deleters_before(read)):
            if len(deleters) == 1:
                self._bound(deleters[0], key, at, read)
            return
        newest = f", written by {key.txns[at].name} at {key.stamps[at]}" if at >= 0 else " (nobody had written)"
        text = f"on {read.key!r}, {txn.name} read {_shown(read.value)}; {moment} there was {_shown(expected)}{newest}"
        involved = [txn, *([key.txns[at]] if at >= 0 else [])]
        yield Finding(Anomaly.SNAPSHOT_READ, text, tuple(dict.fromkeys(involved)))

    def _bound(self, writer: Txn, key: _Key, at: int, read: Seen) -> None:
        """`read` saw a write of the undetermined `writer`: store the bounds that this gives for its commit_ts."""
        start_ts = read.txn.start_ts or 0
        if not read.locked:
            self._upper[writer].append((start_ts, f"{read.txn.name} saw it at {start_ts}"))
        if at >= 0:
            hidden = f"it hid the version of {key.txns[at].name} at {key.stamps[at]}"
            self._lower[writer].append((key.stamps[at], hidden))

    def crossed_bounds(self) -> Iterator[Finding]:
        """Find undetermined transactions whose bounds leave no possible commit_ts."""
        for txn, bounds in self._upper.items():
            upper, why_upper = min(bounds)
            start_ts = txn.start_ts if txn.start_ts is not None else -1
            lower, why_lower = max([*self._lower[txn], (start_ts, f"it began at {start_ts}")])
            if lower >= upper:
                text = f"{txn.name} has no possible commit_ts: {why_upper}, but {why_lower}"
                yield Finding(Anomaly.SNAPSHOT_READ, text, (txn,))

    # --- writes -------------------------------------------------------------------------------------------------------

    def conflicts(self) -> Iterator[Finding]:
        """Find versions between start_ts and commit_ts of an optimistic transaction that wrote the same key."""
        for name, key in self._keys.items():
            for place in range(1, len(key.stamps)):
                txn, rival = key.txns[place], key.txns[place - 1]
                if key.stamps[place - 1] == key.stamps[place]:
                    text = f"on {name!r}, {rival.name} and {txn.name} both committed at {key.stamps[place]}"
                    yield Finding(Anomaly.TIMESTAMPS, text, (rival, txn))
                elif not txn.pessimistic and txn.start_ts is not None and key.stamps[place - 1] > txn.start_ts:
                    span = f"between {txn.name}'s start_ts {txn.start_ts} and commit_ts {key.stamps[place]}"
                    text = f"on {name!r}, {rival.name} committed at {key.stamps[place - 1]}, {span}"
                    yield Finding(Anomaly.FIRST_COMMITTER, text, (rival, txn))


def _shown(value: Any) -> str:
    return repr(list(value)) if isinstance(value, tuple) else repr(value)


def _impossible(history: TxnHistory) -> Iterator[Finding]:
    owners: dict[int, Txn] = {}
    for txn in history:
        if txn.start_ts is None:
            continue
        if txn.commit_ts is not None and txn.commit_ts <= txn.start_ts:
            text = f"{txn.name} has commit_ts {txn.commit_ts}, which is not above its start_ts {txn.start_ts}"
            yield Finding(Anomaly.TIMESTAMPS, text, (txn,))
        if not txn.stale and (other := owners.setdefault(txn.start_ts, txn)) is not txn:
            text = f"{other.name} and {txn.name} have the same start_ts {txn.start_ts}"
            yield Finding(Anomaly.TIMESTAMPS, text, (other, txn))


def _least_later_start(txn: Txn) -> tuple[int, str, Txn]:
    """Return the lowest start_ts that is possible after `txn` has ended, the reason for it, and `txn`."""
    after_start, commit_ts = (txn.start_ts or 0) + 1, txn.commit_ts or 0
    if txn.status is TxnStatus.COMMITTED and not txn.causal and commit_ts > after_start:
        return commit_ts, f"which had committed at {commit_ts}", txn
    return after_start, f"which had start_ts {txn.start_ts}", txn


def _real_time(history: TxnHistory) -> Iterator[Finding]:
    """Find transactions that began after another one ended, but whose start_ts is too small."""
    ended = sorted((t for t in history if t.ended is not None and not t.stale), key=lambda t: t.ended or 0)
    moments = [txn.ended or 0 for txn in ended]
    # The highest bound among the first n that ended.
    highest: list[tuple[int, str, Txn]] = []
    for least in map(_least_later_start, ended):
        is_higher = not highest or least[0] > highest[-1][0]
        highest.append(least if is_higher else highest[-1])
    for txn in history:
        position = bisect_left(moments, txn.begun) - 1
        if txn.stale or txn.start_ts is None or position < 0:
            continue
        bound, why, earlier = highest[position]
        if txn.start_ts < bound:
            text = f"{txn.name} began after {earlier.name} had ended, {why}, but has start_ts {txn.start_ts}"
            yield Finding(Anomaly.REAL_TIME, text, (earlier, txn))
