"""Histories of transactions, and their replay in a dict. No I/O.

A transaction is a list of steps, each with the result that it had. The committed transactions are replayed one at a
time in the order of their commit timestamps. Each read of a serializable one must then give its recorded result.
Transactions of other levels only contribute their writes.

The stores may give several commits one timestamp. These write different keys, and each must have seen the others.
"""

import dataclasses
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from pytikv.errors import Outcome

Pairs = list[tuple[bytes, bytes]]
State = Mapping[bytes, bytes]
Writes = dict[bytes, bytes | None]


class Get(NamedTuple):
    """A read of keys, with or without a lock."""

    keys: Sequence[bytes]
    found: State


class Exists(NamedTuple):
    """A step that showed only whether a key exists, such as an insert."""

    key: bytes
    exists: bool


class Scan(NamedTuple):
    """A scan. The transaction took at most `wanted` pairs, or all if that is None."""

    start: bytes
    end: bytes
    reverse: bool
    keys_only: bool
    wanted: int | None
    found: Pairs


class Write(NamedTuple):
    """A put, or with None a delete."""

    key: bytes
    value: bytes | None


class Undone(NamedTuple):
    """The steps of a savepoint that was rolled back."""

    steps: list[HistoryStep]


HistoryStep = Get | Exists | Scan | Write | Undone


@dataclasses.dataclass(slots=True, eq=False)
class Played:
    """One transaction. Its outcome is UNDETERMINED from the beginning of its commit until that says otherwise."""

    options: dict[str, object]
    start_ts: int
    steps: list[HistoryStep] = dataclasses.field(default_factory=list)
    outcome: Outcome = Outcome.NOT_APPLIED
    commit_ts: int | None = None
    error: str = ""
    own_id: int | None = None
    """The start_ts in its records, if that may differ from the read timestamp."""

    @property
    def is_serializable(self) -> bool:
        return self.options["isolation"] == "serializable"

    @property
    def writes(self) -> Writes:
        return {step.key: step.value for step in self.steps if isinstance(step, Write)}

    def settle(self, commit_ts: int | None) -> None:
        """Decide an undetermined outcome by the commit timestamp that the stores have for the writes, if any."""
        self.outcome = Outcome.NOT_APPLIED if commit_ts is None else Outcome.APPLIED
        self.commit_ts = commit_ts


def _after(state: State, writes: Writes) -> State:
    return {key: value for key, value in {**state, **writes}.items() if value is not None}


def _as_read_in(state: State, step: Get | Exists | Scan) -> HistoryStep:
    """Return a read with the result that it has in `state`."""
    if isinstance(step, Get):
        return step._replace(found={key: state[key] for key in step.keys if key in state})
    if isinstance(step, Exists):
        return step._replace(exists=step.key in state)
    keys = sorted((key for key in state if step.start <= key < step.end), reverse=step.reverse)
    return step._replace(found=[(key, b"" if step.keys_only else state[key]) for key in keys[: step.wanted]])


def _wrong_reads(state: State, steps: Sequence[HistoryStep]) -> Iterator[str]:
    for step in steps:
        if isinstance(step, Write):
            state = _after(state, {step.key: step.value})
        elif isinstance(step, Undone):
            yield from _wrong_reads(state, step.steps)
        elif (expected := _as_read_in(state, step)) != step:
            yield f"read {step} instead of {expected}"


def replay(history: Sequence[Played], last: State) -> list[str]:
    """Return what is wrong with a history without undetermined outcomes. `last`: the data at its end."""
    committed = [txn for txn in history if txn.outcome is Outcome.APPLIED]
    states: list[tuple[int, State]] = [(0, {})]
    found: list[str] = []
    with_ts = sorted((txn for txn in committed if txn.commit_ts), key=lambda txn: txn.commit_ts or 0)
    for commit_ts, group in itertools.groupby(with_ts, key=lambda txn: txn.commit_ts or 0):
        together, before = list(group), states[-1][1]
        for txn in together:
            if txn.is_serializable:
                seen = _after(before, _writes_of([other for other in together if other is not txn]))
                found += [f"{txn.start_ts} {txn.options} {text}" for text in _wrong_reads(seen, txn.steps)]
        states.append((commit_ts, _after(before, _writes_of(together))))

    for txn in committed:
        if txn.is_serializable and not txn.commit_ts and not _has_a_moment(txn, states):
            found.append(f"{txn.start_ts} {txn.options} wrote nothing, and no moment has its reads: {txn.steps}")
    if states[-1][1] != last:
        found.append(f"the data at the end is {last} instead of {states[-1][1]}")
    return found


def _writes_of(txns: Sequence[Played]) -> Writes:
    return {key: value for txn in txns for key, value in txn.writes.items()}


def _has_a_moment(txn: Played, states: Sequence[tuple[int, State]]) -> bool:
    """Tell whether a transaction without a commit timestamp has read one state. A lock request may see a later one."""
    first = sum(ts <= txn.start_ts for ts, _ in states) - 1
    moments = states[first:] if txn.options["pessimistic"] else [states[first]]
    return any(not any(_wrong_reads(state, txn.steps)) for _, state in moments)
