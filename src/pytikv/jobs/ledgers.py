"""Where a job keeps its parts: the interface, and the ledgers in memory and in a file. See also `stored`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from pytikv._support.atomic_files import replace_atomically
from pytikv.errors import InvalidArgument
from pytikv.jobs.continuing import Restart, reason_to_restart
from pytikv.jobs.fence import NO_FENCE, Fence
from pytikv.jobs.parts import JobPart, Label, Record
from pytikv.jobs.slots import Slot

FORMAT: Final = 1
"""The format of progress files. Those of pytikv 0.4 have no number."""


class State(NamedTuple):
    """A job as its ledger stores it. A part's index in `parts` is its number."""

    record: Record
    parts: list[JobPart]


class Ledger(Protocol):
    """Keeps the parts of one job. Only the caller uses it. A job may define its own ledger class."""

    label: Label
    identity: str
    options: Mapping[str, str] | None
    """See `Record.options`."""
    fence: Fence
    """The table of the job, with the life to which the positions of this call belong."""
    is_repeatable: bool
    """Whether it does no harm to repeat a call that has failed."""

    async def load(self) -> State | None:
        """Return the unfinished job that this call continues, or None. May refuse to replace another job."""
        ...

    async def begin(self, state: State, found: State | None) -> State:
        """Store the state with which a call begins, and return it. `found` is what `load` has returned.

        If another caller has changed the job meanwhile, return that caller's state instead.
        """
        ...

    def slot(self, number: int) -> Slot | None:
        """Return where the steps store a part, or None if `note` does that."""
        ...

    def note(self, part: JobPart) -> None:
        """Remember the progress of a part: after each step in the caller, and after each turn of a worker."""
        ...

    async def poll(self, record: Record) -> Record:
        """Return the record, whose rate another program may have changed. Raises JobCancelled, JobFinished."""
        ...

    async def confirm(self, parts: list[JobPart]) -> list[JobPart]:
        """Return the job's parts after this call has finished those it knew of. Another caller may have added some."""
        ...

    async def close(self) -> None:
        """Forget the job, because it is finished."""
        ...

    async def abandon(self) -> None:
        """Clean up after a call that has failed. Raises no error of the store."""
        ...


def terms_of(ledger: Ledger) -> Record:
    """Return the record that a new job would have."""
    return Record(ledger.label, ledger.identity, life=ledger.fence.life, options=ledger.options)


class MemoryLedger:
    """Keeps nothing, so an interrupted job starts again. A base for the ledgers that only one caller uses."""

    options: Mapping[str, str] | None = None
    is_repeatable = True

    def __init__(self, label: Label, identity: str = "", fence: Fence = NO_FENCE) -> None:
        self.fence = fence
        self.label = label
        self.identity = identity

    async def load(self) -> State | None:
        return None

    async def begin(self, state: State, found: State | None) -> State:
        return state

    def slot(self, number: int) -> Slot | None:
        return None

    def note(self, part: JobPart) -> None:
        """See `Ledger.note`."""

    async def poll(self, record: Record) -> Record:
        return record

    async def confirm(self, parts: list[JobPart]) -> list[JobPart]:
        return parts

    async def close(self) -> None:
        """See `Ledger.close`."""

    async def abandon(self) -> None:
        """See `Ledger.abandon`."""


class UnrepeatableLedger(MemoryLedger):
    """Keeps nothing, for a call without workers whose steps must commit exactly once."""

    is_repeatable = False


class FileLedger(MemoryLedger):
    """Keeps a job in a local file of JSON lines: the record, and then a line for each change of a part.

    A position is written after the step that reached it. So a step must be safe to repeat, and its output must be
    durable before the work function calls `Turn.advance`. Raises InvalidArgument if the file belongs to a job with
    another identity, and OSError.
    """

    def __init__(self, path: str | Path, label: Label, identity: str, fence: Fence = NO_FENCE) -> None:
        super().__init__(label, identity, fence)
        self._path = Path(path)

    def read(self) -> State | None:
        """Return the job in the file, whatever its identity is."""
        try:
            # What follows the last line break was cut off by a crash.
            lines = self._path.read_bytes().split(b"\n")[:-1]
        except FileNotFoundError:
            return None
        try:
            first = json.loads(lines[0])
            if first.get("format", FORMAT) == FORMAT:
                parts = {part.number: part for part in map(JobPart.from_json, map(json.loads, lines[1:]))}
                return State(Record.from_json(first), [parts[number] for number in sorted(parts)])
        except (ValueError, TypeError, LookupError, AttributeError):
            raise InvalidArgument(f"{self._path} is not the file of a job: delete it, or choose another") from None
        raise InvalidArgument(
            f"{self._path} has format {first['format']}, and this version of pytikv reads format {FORMAT}: continue "
            "with the version that wrote the file, or delete it to start again"
        )

    async def load(self) -> State | None:
        state = self.read()
        if state is None:
            return None
        restart = Restart("repeat that call, or delete the file to start again", with_other_identity=False)
        return None if self._reason_to_restart(state.record, restart) else state

    def _reason_to_restart(self, record: Record, restart: Restart) -> str:
        what = f"{self._path} belongs to an unfinished {record.label.kind} of {record.label.subject}"
        return reason_to_restart(record, terms_of(self), restart, what)

    async def begin(self, state: State, found: State | None) -> State:
        self.write(state)
        return state

    def write(self, state: State) -> None:
        """Replace the file."""
        lines = [{**state.record.to_json(), "format": FORMAT}, *(part.to_json() for part in state.parts)]
        with replace_atomically(self._path) as file:
            file.writelines(json.dumps(line).encode() + b"\n" for line in lines)

    def note(self, part: JobPart) -> None:
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps(part.to_json()) + "\n")

    async def close(self) -> None:
        self.remove()

    def remove(self) -> None:
        """Delete the file."""
        self._path.unlink(missing_ok=True)
