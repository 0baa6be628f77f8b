"""The progress of a stored job, as `pytikv jobs ls` shows it. No I/O."""

from typing import NamedTuple

from pytikv.jobs.parts import JobPart, Label, Record, totals, units_left
from pytikv.types import Timestamp


class JobStatus(NamedTuple):
    """The progress of a stored job.

    Attributes:
        label: The job's name and description.
        parts: The number of its parts.
        finished_parts: How many of them are done.
        units: The work done so far, counted in `label.unit`.
        units_left: An estimate of the remaining units, or None.
        speed: Units per second, from the start of the latest call to its last step.
        rate: The limit in units per second, or None.
        age: Seconds since the job began.
        idle: Seconds since its last step. After several minutes, no process is running the job any more.
        state: See `Record.state`.
        once: Whether the job was started with `once=True`, and so keeps its record after it ends.
    """

    label: Label
    parts: int
    finished_parts: int
    units: int
    units_left: int | None
    speed: float
    rate: float | None
    age: float
    idle: float
    state: str = "unfinished"
    once: bool = False

    @property
    def seconds_left(self) -> float | None:
        """An estimate of the remaining time at the current speed, or None."""
        if self.units_left is None or not self.speed:
            return None
        return self.units_left / min(self.speed, self.rate or self.speed)


def status_of(record: Record, parts: list[JobPart], now_ts: int) -> JobStatus:
    """Return the progress of a job at a timestamp."""

    def seconds(since: int, until: int) -> float:
        return max(Timestamp(until).physical_ms - Timestamp(since).physical_ms, 0) / 1000

    unit = record.label.unit
    units = totals(parts)[unit] if parts else record.resumed_units
    last_ts = max([record.resumed_ts, *(part.updated_ts for part in parts)])
    worked_s = seconds(record.resumed_ts, last_ts)
    return JobStatus(
        record.label,
        parts=len(parts),
        finished_parts=sum(part.is_done for part in parts),
        units=units,
        units_left=units_left(parts, unit),
        speed=(units - record.resumed_units) / worked_s if worked_s else 0.0,
        rate=record.rate,
        age=seconds(record.run, now_ts),
        idle=seconds(last_ts, now_ts),
        state=record.state,
    )
