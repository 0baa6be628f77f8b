"""The interface for saving a job's progress, with the ledgers in memory and in a file. See also `stored`."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from pytikv._support.atomic_files import replace_atomically
from pytikv.errors import InvalidArgument
from pytikv.jobs.checkpoints import Checkpoint
from pytikv.jobs.fence import NO_FENCE, Fence
from pytikv.jobs.parts import JobPart, Label, Record
from pytikv.jobs.resuming import Restart, reason_to_restart

FORMAT: Final = 1
"""The format version of progress files. Those of pytikv 0.4 have no version."""


class State(NamedTuple):
    """A job as its ledger stores it. A part's index in `parts` is its number."""

    record: Record
    parts: list[JobPart]


class Ledger(Protocol):
    """Saves the record and the parts of one job. Only the caller uses it, never a worker."""

    label: Label
    identity: str
    options: Mapping[str, str] | None
    """See `Record.options`."""
    fence: Fence
    """The job's table, and the generation for which this call's positions are valid."""
    is_repeatable: bool
    """Whether a failed call can be repeated without applying a change twice."""

    async def load(self) -> State | None:
        """Return the unfinished job to resume, or None. Raises InvalidArgument if it belongs to a different call."""
        ...

    async def begin(self, state: State, found: State | None) -> State:
        """Save and return the state with which this call begins. `found` is what `load` has returned.

        If another caller has changed the job meanwhile, return that caller's state instead.
        """
        ...

    def checkpoint(self, number: int) -> Checkpoint | None:
        """Return the checkpoint that the steps of a part write, or None if the ledger saves progress in `note`."""
        ...

    def note(self, part: JobPart) -> None:
        """Receive the progress of a part, after each step in the caller and after each slice of a worker."""
        ...

    async def poll(self, record: Record) -> Record:
        """Reread the job's record, whose rate another process may have changed. Raises JobCancelled, JobFinished."""
        ...

    async def confirm(self, parts: list[JobPart]) -> list[JobPart]:
        """Reread the parts once all known ones are done, because another caller may have added some."""
        ...

    async def close(self) -> None:
        """Delete the saved state of the finished job."""
        ...

    async def abandon(self) -> None:
        """Clean up after a failed call. Database errors are ignored."""
        ...


def new_record(ledger: Ledger) -> Record:
    """Return the record of a new job with this ledger's label, identity, generation and options."""
    return Record(ledger.label, ledger.identity, generation=ledger.fence.generation, options=ledger.options)


class MemoryLedger:
    """Saves nothing, so an interrupted job restarts. Other ledgers inherit its empty methods."""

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

    def checkpoint(self, number: int) -> Checkpoint | None:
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
    """Saves nothing, and marks the call as unsafe to repeat, because each of its steps must commit exactly once."""

    is_repeatable = False


class FileLedger(MemoryLedger):
    """Saves a job in a local file of JSON lines: the record, and then a line for each change of a part.

    A position is written after the step that reached it. So a step must be idempotent, and its output must be durable
    before the work function calls `TimeSlice.advance`. Raises InvalidArgument if the file belongs to a job with another
    identity, and OSError.
    """

    def __init__(self, path: str | Path, label: Label, identity: str, fence: Fence = NO_FENCE) -> None:
        super().__init__(label, identity, fence)
        self._path = Path(path)

    def read(self) -> State | None:
        """Return the job in the file without checking its identity, or None if there is no file."""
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
        except ValueError, TypeError, LookupError, AttributeError:
            raise InvalidArgument(
                f"{self._path} is not a progress file of pytikv: delete it, or choose another file"
            ) from None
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
        return reason_to_restart(record, new_record(self), restart, what)

    async def begin(self, state: State, found: State | None) -> State:
        self.write(state)
        return state

    def write(self, state: State) -> None:
        """Atomically replace the file by one that holds `state`."""
        lines = [{**state.record.to_json(), "format": FORMAT}, *(part.to_json() for part in state.parts)]
        with replace_atomically(self._path) as file:
            file.writelines(json.dumps(line).encode() + b"\n" for line in lines)

    def note(self, part: JobPart) -> None:
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps(part.to_json()) + "\n")

    async def close(self) -> None:
        self.remove()

    def remove(self) -> None:
        """Delete the progress file, if it exists."""
        self._path.unlink(missing_ok=True)
