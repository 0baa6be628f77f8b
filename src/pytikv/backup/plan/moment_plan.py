"""Turns the argument `to` into a timestamp of a log."""

from __future__ import annotations

import datetime
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.markers import Unfinished
from pytikv.backup.moments import LogMoment, show, to_timestamp
from pytikv.backup.plan.requests import RestoreRequest
from pytikv.client.arguments import prefix_end
from pytikv.model.upkeep.footprint import Place
from pytikv.types import KeyRange, Timestamp


class LogFacts(NamedTuple):
    """A log, as its head and the list of its files show it.

    Attributes:
        start: The timestamp of the full backup, or 0 if that is lost.
        end: The last timestamp before the first gap.
        position: The last timestamp according to the head. It equals `end` unless there is a gap.
        problem: Which file causes the first gap.
        ended: Why no follower can continue.
        doubt: What is wrong with the head, if the files' names had to stand in for it.
        before_restore: If the log ends in a restore or copy into its source: a moment before that. Otherwise 0.
    """

    backup_id: str
    start: int
    end: int
    position: int
    problem: str | None = None
    ended: str = ""
    doubt: str = ""
    before_restore: int = 0


class Choice(NamedTuple):
    """The moment to read the log up to, or None for the full backup alone.

    `begun` is the unfinished restore that has fixed the moment. `unknown` says what the result may lack.
    """

    ts: int | None = None
    begun: Unfinished | None = None
    warning: str = ""
    unknown: str = ""


def looks_for_begun(request: RestoreRequest) -> bool:
    """Return whether the moment depends on the markers of the store. The end of a log moves between two runs."""
    return request.to == "latest" and not request.start_over


def choose_moment(request: RestoreRequest, folder: str, log: LogFacts | None, markers: Sequence[Unfinished]) -> Choice:
    """Return the moment of a restore. Raises BackupError."""
    if request.to is None:
        return Choice()
    begun = None
    if log is not None and looks_for_begun(request):
        begun = next((marker for marker in markers if _is_begun(marker, request, log)), None)
    to = request.to if begun is None else begun.ts or 0
    return moment_in(to, folder, log, skip_damaged=request.skip_damaged)._replace(begun=begun)


def _is_begun(marker: Unfinished, request: RestoreRequest, log: LogFacts) -> bool:
    # Earlier releases did not store `is_latest`, and their restores must still continue.
    if marker.is_latest is False or not _is_in_range(marker, request):
        return False
    return marker.identity.startswith(f"{log.backup_id}@") and set(marker.tables) == set(request.names.values())


def _is_in_range(marker: Unfinished, request: RestoreRequest) -> bool:
    """Return whether a marker may have keys that the request writes. Tables of one name differ in their prefixes."""
    prefix, wanted = request.scope.prefix, [request.scope.keys]
    if request.names and prefix is not None:
        places = [Place(name, prefix, is_text) for name in request.names.values() for is_text in (False, True)]
        wanted = [KeyRange(place.head, prefix_end(place.head)) for place in places]
    return any(span.within(*keys) for span in marker.spans for keys in wanted)


def moment_in(to: LogMoment, folder: str, log: LogFacts | None, *, skip_damaged: bool = False) -> Choice:
    """Return the moment that `to` names. Raises BackupError unless the log covers it."""
    if log is None:
        raise BackupError(f"the backup in {folder} has no log, which `backup --follow` writes: leave out --to")
    ts = _timestamp(to, log)
    if not log.start and ts < log.position:
        raise BackupError(f"the moment of the backup in {folder} is lost with its plan, so go only --to latest")
    if log.doubt and ts >= log.start:
        return _guessed(ts, to, log)
    if not log.start <= ts <= log.position:
        covered = f"{show(log.start)} to {show(log.end)}"
        raise BackupError(f"the backup in {folder} does not cover {show(ts)}, only the span from {covered}")
    if ts > log.end and not skip_damaged:
        raise BackupDamaged(f"{log.problem}: put a sound copy in its place, or go only --to {log.end}")
    return Choice(ts, warning=". Also, ".join(_warnings(ts, to, folder, log)))


def _warnings(ts: int, to: LogMoment, folder: str, log: LogFacts) -> Iterator[str]:
    if to == "latest" and log.ended:
        yield f"the log in {folder} ends at {show(ts)}, because {log.ended}"
    if 0 < log.before_restore < ts:
        yield (
            f"the log in {folder} ends in the middle of a restore or copy into its source, so this moment may have "
            f"only a part of that data; --to {log.before_restore} is before it"
        )


def _timestamp(to: LogMoment, log: LogFacts) -> int:
    if isinstance(to, str):
        return log.position
    ts = int(to_timestamp(to))
    # Listings cut a time to seconds, which puts the start of a log just before the log.
    first_second = Timestamp.compose(Timestamp(log.start).physical_ms // 1000 * 1000)
    if isinstance(to, datetime.datetime) and first_second <= ts < log.start:
        return log.start
    return ts


def _guessed(ts: int, to: LogMoment, log: LogFacts) -> Choice:
    unknown = "without the head, it is unknown whether the last segments of a follower's run are missing"
    if to == "latest" or ts > log.position:
        unknown += f", and whether there were commits after {show(log.position)}, which is the restored moment"
    return Choice(min(ts, log.position), unknown=unknown)
