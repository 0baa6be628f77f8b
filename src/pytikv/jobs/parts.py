"""The parts of a job and its record, as data and as JSON. No I/O."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple


class JobPart(NamedTuple):
    """A key range or a file that one worker processes at a time, with its progress.

    Attributes:
        number: The index in the job's list of parts.
        start: The first key of the range.
        end: The exclusive end of the range. Empty means no limit.
        name: The name of a file, or any other string that tells the work function what to do.
        size: An estimate of the part's units, or 0 if there is none.
        position: The key up to which the part is done, or other bytes that the work function chooses. None before
            the first step.
        is_done: Whether the part is finished.
        counts: What the steps have counted so far. The count that `Label.unit` names measures the progress.
        notes: Any JSON values that the work function needs in order to resume.
        updated_ts: The timestamp of the last step. It is set only for jobs that are saved in the database.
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
        """Return a copy of the part at a new position, with a step's `counts` added."""
        sums = {**self.counts, **{name: self.counts.get(name, 0) + count for name, count in counts.items()}}
        return self._replace(position=position, is_done=is_done, counts=sums)

    @property
    def rest(self) -> tuple[bytes, bytes]:
        """The key range that remains after the part's position."""
        return (self.start if self.position is None else self.position + b"\0"), self.end

    def to_json(self) -> dict[str, Any]:
        """Return the part as a JSON object, with keys in hex."""
        position = None if self.position is None else self.position.hex()
        return {**self._asdict(), "start": self.start.hex(), "end": self.end.hex(), "position": position}

    @staticmethod
    def from_json(held: Mapping[str, Any]) -> JobPart:
        """Parse the result of `to_json`. Members that later versions have added are ignored."""
        known = {name: held[name] for name in JobPart._fields if name in held}
        for name in ("start", "end", "position"):
            if known.get(name) is not None:
                known[name] = bytes.fromhex(known[name])
        return JobPart(**known)


class Label(NamedTuple):
    """The name and description of a job, as `pytikv jobs ls` shows them.

    Attributes:
        name: Identifies the job in its database, and is what users type, such as "build:user.age".
        kind: The operation, such as "build".
        subject: What the job works on, such as "index age of table user".
        unit: The entry of `JobPart.counts` that measures progress and rate.
        table: The name of the job's table, if it has one.
    """

    name: str
    kind: str
    subject: str = ""
    unit: str = "rows"
    table: str = ""


class Generation(NamedTuple):
    """Identifies a table's contents between two restores or truncations; see `fence`.

    Attributes:
        restored: The timestamp of the last restore or copy into the table, or 0.
        emptied: The timestamp of its last truncation or drop, or 0.
        store: The cluster id and the keyspace.
    """

    restored: int = 0
    emptied: int = 0
    store: str = ""


class Record(NamedTuple):
    """The state of a job as a whole, which a ledger saves beside the parts.

    Attributes:
        label: The job's name and description.
        identity: A string of everything that must be equal for a call to resume the job.
        run: Distinguishes this job from earlier ones with the same name. In the database, it is the start timestamp.
        ts: The timestamp at which all parts read, or None.
        rate: The limit in units per second, or None.
        notes: Any JSON values that the job needs in order to resume.
        is_cancelled: Whether the job was cancelled. It then has no parts.
        resumed_ts: The timestamp at which the latest call began, if the job is saved in the database.
        resumed_units: The units that were done at `resumed_ts`, or in all if the job has ended.
        is_finished: Whether the job has finished. Only a job with `once=True` still has a record then.
        generation: The table's generation for which the positions are valid, or None if it is unknown.
        options: The reprs of the options that determine how input is read, without those that are None. The whole
            attribute is None if they are unknown.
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
    generation: Generation | None = None
    options: Mapping[str, str] | None = None
    barrier: str = ""

    @property
    def state(self) -> str:
        """One of "unfinished", "finished" and "cancelled"."""
        if self.is_cancelled:
            return "cancelled"
        return "finished" if self.is_finished else "unfinished"

    def to_json(self) -> dict[str, Any]:
        """Return the record as a JSON object, in which the generation is called "life"."""
        members = {**self._asdict(), "label": self.label._asdict()}
        generation = members.pop("generation")
        return {**members, "life": generation and generation._asdict()}

    @staticmethod
    def from_json(held: Mapping[str, Any]) -> Record:
        """Parse the result of `to_json`. Members that later versions have added are ignored."""
        known = {name: held[name] for name in Record._fields if name in held}
        known["label"] = Label(**{name: held["label"][name] for name in Label._fields})
        if held.get("life") is not None:
            known["generation"] = Generation(**{name: held["life"][name] for name in Generation._fields})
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
