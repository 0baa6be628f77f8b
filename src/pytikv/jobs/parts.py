"""The parts of a job and its record, as data and as JSON. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple


class JobPart(NamedTuple):
    """A piece of a job that one worker does at a time, with its progress.

    Attributes:
        number: The index in the job's list.
        start: The first key of a range.
        end: The end of that range, which is excluded. Empty: no limit.
        name: The name of a file, or whatever else tells the work what to do.
        size: An estimate of the part's units, or 0 if there is none.
        position: The key up to which the part is done, or other bytes that the work function chooses. None before
            the first step.
        is_done: Whether nothing is left.
        counts: What the steps have counted so far. The count that `Label.unit` names measures the progress.
        notes: Whatever else the work must remember, as values of JSON.
        updated_ts: A timestamp of the last step. Only the ledger in the store sets it.
        stage: The part begins when the parts of all lower stages are done.
    """

    number: int
    start: bytes = b""
    end: bytes = b""
    name: str = ""
    size: int = 0
    position: bytes | None = None
    is_done: bool = False
    counts: Mapping[str, int] = {}
    notes: Mapping[str, Any] = {}
    updated_ts: int = 0
    stage: int = 0

    def moved(self, position: bytes | None, *, is_done: bool = False, **counts: int) -> JobPart:
        """Return the part after a step, with the step's `counts` added."""
        sums = {**self.counts, **{name: self.counts.get(name, 0) + count for name, count in counts.items()}}
        return self._replace(position=position, is_done=is_done, counts=sums)

    @property
    def rest(self) -> tuple[bytes, bytes]:
        """The key range that remains after the part's position."""
        return (self.start if self.position is None else self.position + b"\0"), self.end

    def to_json(self) -> dict[str, Any]:
        """Return the part as values of JSON."""
        position = None if self.position is None else self.position.hex()
        return {**self._asdict(), "start": self.start.hex(), "end": self.end.hex(), "position": position}

    @staticmethod
    def from_json(held: Mapping[str, Any]) -> JobPart:
        """Undo `to_json`. Members of later versions are ignored."""
        known = {name: held[name] for name in JobPart._fields if name in held}
        for name in ("start", "end", "position"):
            if known.get(name) is not None:
                known[name] = bytes.fromhex(known[name])
        return JobPart(**known)


class Label(NamedTuple):
    """What a job is called.

    Attributes:
        name: Identifies the job in its store, and is what users type, such as "build:user.age".
        kind: The operation, such as "build".
        subject: What it works on, in words.
        unit: The entry of `JobPart.counts` that measures progress and rate.
        table: The name of its table, if it has one.
    """

    name: str
    kind: str
    subject: str = ""
    unit: str = "rows"
    table: str = ""


class Life(NamedTuple):
    """Tells the contents of a table from those that were replaced; see `fence`.

    Attributes:
        restored: The timestamp of the last restore or copy into the table, or 0.
        emptied: The timestamp of its last truncation or drop, or 0.
        store: The cluster and the keyspace.
    """

    restored: int = 0
    emptied: int = 0
    store: str = ""


class Record(NamedTuple):
    """What a ledger keeps besides the parts.

    Attributes:
        label: What the job is called.
        identity: Everything that must be equal for a call to continue the job.
        run: A number that tells this job from earlier ones with its name. In the store, the timestamp of its start.
        ts: The timestamp at which all parts read, or None.
        rate: The limit in units per second, or None.
        notes: Whatever else the job must remember, as values of JSON.
        is_cancelled: Whether the job was cancelled. It then has no parts.
        resumed_ts: In the store, the timestamp at which the latest call began.
        resumed_units: The units that were done by then, or by the end of the job.
        is_finished: Whether the job has finished. Only a job with `once` still has a record then.
        life: The life of the table to which the positions belong. None: unknown.
        options: The reprs of the options that give the rows their meaning, except those that are None. None: unknown.
        barrier: The owner of the GC barrier at `ts`.
    """

    label: Label
    identity: str = ""
    run: int = 0
    ts: int | None = None
    rate: float | None = None
    notes: Mapping[str, Any] = {}
    is_cancelled: bool = False
    resumed_ts: int = 0
    resumed_units: int = 0
    is_finished: bool = False
    life: Life | None = None
    options: Mapping[str, str] | None = None
    barrier: str = ""

    @property
    def state(self) -> str:
        """One of "unfinished", "finished" and "cancelled"."""
        if self.is_cancelled:
            return "cancelled"
        return "finished" if self.is_finished else "unfinished"

    def to_json(self) -> dict[str, Any]:
        """Return the record as values of JSON."""
        return {**self._asdict(), "label": self.label._asdict(), "life": self.life and self.life._asdict()}

    @staticmethod
    def from_json(held: Mapping[str, Any]) -> Record:
        """Undo `to_json`. Members of later versions are ignored."""
        known = {name: held[name] for name in Record._fields if name in held}
        known["label"] = Label(**{name: held["label"][name] for name in Label._fields})
        if known.get("life") is not None:
            known["life"] = Life(**{name: held["life"][name] for name in Life._fields})
        return Record(**known)


def totals(parts: Iterable[JobPart]) -> Counter[str]:
    """Return the sums of the parts' counts."""
    sums = Counter[str]()
    for part in parts:
        sums.update(part.counts)
    return sums


def units_left(parts: Sequence[JobPart], unit: str) -> int | None:
    """Estimate the units that remain, or return None if that is impossible.

    A part without a size is assumed to be as large as the average finished part of its stage.
    """
    left = 0
    for stage in {part.stage for part in parts if not part.is_done}:
        own = [part for part in parts if part.stage == stage]
        finished = [part.counts.get(unit, 0) for part in own if part.is_done]
        usual = sum(finished) // max(len(finished), 1)
        for part in own:
            if not part.is_done and not part.size and not usual:
                return None
            if not part.is_done:
                left += max((part.size or usual) - part.counts.get(unit, 0), 0)
    return left
