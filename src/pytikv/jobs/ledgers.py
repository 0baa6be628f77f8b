"""Where a job keeps its parts: the interface, and the ledgers in memory and in a file. See also `stored`."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import NamedTuple, Protocol

from pytikv.errors import InvalidArgument
from pytikv.jobs.parts import Label, Part, Record
from pytikv.jobs.slots import Slot


class State(NamedTuple):
    """A job as its ledger stores it. A part's index in `parts` is its number."""

    record: Record
    parts: list[Part]


class Ledger(Protocol):
    """Keeps the parts of one job. Only the caller uses it. A job may define its own ledger class."""

    label: Label
    identity: str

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

    def note(self, part: Part) -> None:
        """Remember the progress of a part: after each step in the caller, and after each turn of a worker."""
        ...

    async def poll(self, record: Record) -> Record:
        """Return the record, whose rate another program may have changed. Raises JobCancelled, JobFinished."""
        ...

    async def confirm(self, parts: list[Part]) -> list[Part]:
        """Return the job's parts after this call has finished those it knew of. Another caller may have added some."""
        ...

    async def close(self) -> None:
        """Forget the job, because it is finished."""
        ...


class MemoryLedger:
    """Keeps nothing, so an interrupted job starts again. A base for the ledgers that only one caller uses."""

    def __init__(self, label: Label, identity: str = "") -> None:
        self.label = label
        self.identity = identity

    async def load(self) -> State | None:
        """See `Ledger.load`."""
        return None

    async def begin(self, state: State, found: State | None) -> State:
        """See `Ledger.begin`."""
        return state

    def slot(self, number: int) -> Slot | None:
        """See `Ledger.slot`."""
        return None

    def note(self, part: Part) -> None:
        """See `Ledger.note`."""

    async def poll(self, record: Record) -> Record:
        """See `Ledger.poll`."""
        return record

    async def confirm(self, parts: list[Part]) -> list[Part]:
        """See `Ledger.confirm`."""
        return parts

    async def close(self) -> None:
        """See `Ledger.close`."""


class FileLedger(MemoryLedger):
    """Keeps a job in a local file of JSON lines: the record, and then a line for each change of a part.

    A position is written after the step that reached it. So a step must be safe to repeat, and its output must be
    durable before the work function calls `Turn.advance`. Raises InvalidArgument if the file belongs to a job with
    another identity, and OSError.
    """

    def __init__(self, path: str | Path, label: Label, identity: str) -> None:
        super().__init__(label, identity)
        self._path = Path(path)

    def read(self) -> State | None:
        """Return the job in the file, whatever its identity is."""
        try:
            # What follows the last line break was cut off by a crash.
            lines = self._path.read_bytes().split(b"\n")[:-1]
        except FileNotFoundError:
            return None
        try:
            record = Record.from_json(json.loads(lines[0]))
            parts = {part.number: part for part in map(Part.from_json, map(json.loads, lines[1:]))}
        except (ValueError, TypeError, LookupError):
            raise InvalidArgument(f"{self._path} is not the file of a job: delete it, or choose another") from None
        return State(record, [parts[number] for number in sorted(parts)])

    async def load(self) -> State | None:
        """See `Ledger.load`."""
        state = self.read()
        if state is None:
            return None
        record = state.record
        if (record.label.kind, record.identity) != (self.label.kind, self.identity):
            raise InvalidArgument(
                f"{self._path} belongs to an unfinished {record.label.kind} of {record.label.subject} with other "
                "arguments or data: repeat that call, or delete the file to start again"
            )
        return state

    async def begin(self, state: State, found: State | None) -> State:
        """See `Ledger.begin`."""
        self.write(state)
        return state

    def write(self, state: State) -> None:
        """Replace the file."""
        draft = self._path.with_name(self._path.name + ".new")
        with draft.open("w", encoding="utf-8") as file:
            file.write(json.dumps(state.record.to_json()) + "\n")
            file.writelines(json.dumps(part.to_json()) + "\n" for part in state.parts)
            file.flush()
            os.fsync(file.fileno())
        draft.replace(self._path)

    def note(self, part: Part) -> None:
        """See `Ledger.note`."""
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps(part.to_json()) + "\n")

    async def close(self) -> None:
        """See `Ledger.close`."""
        self.remove()

    def remove(self) -> None:
        """Delete the file."""
        self._path.unlink(missing_ok=True)
