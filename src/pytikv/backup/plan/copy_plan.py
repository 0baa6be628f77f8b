"""Decides how a copy enters its target."""

from __future__ import annotations

from typing import Final

from pytikv.backup.errors import BackupError
from pytikv.backup.format.manifests import Origin
from pytikv.backup.markers import Unfinished
from pytikv.backup.plan.entry import Entry, TargetFacts, plan_entry
from pytikv.backup.plan.requests import CopyRequest
from pytikv.backup.spans import Span
from pytikv.errors import InvalidArgument
from pytikv.types import Timestamp

OLD_COPY_S: Final = 3600


def plan_copy(
    request: CopyRequest, origin: Origin, spans: list[Span], target: TargetFacts, now: float
) -> tuple[Entry, str]:
    """Return the entry at the Unix time `now`, and a warning, which may be empty. Raises BackupError."""
    if (request.replace or request.follow) and target.identity == origin.identity:
        raise InvalidArgument(f"{target.name} is the source itself, whose data must not be replaced")
    if request.follow and target.is_promoted and not request.start_over and target.first_data(spans):
        raise BackupError(
            f"{target.name} was a standby until a failover, so its data may be newer than the source's. To delete that "
            "data and make it a standby again, run this copy once with --replace --start-over"
        )
    if request.follow is None:
        wanted = Unfinished("copy", origin.url, spans, origin.identity)
    else:
        # With another identity, no copy without a follower takes the marker for its own.
        wanted = Unfinished("copy", origin.url, spans, f"{origin.identity} follow", follows=True)
    entry = plan_entry(wanted, spans if request.replace else [], target, start_over=request.start_over)
    if entry.continues and request.follow is None:
        return entry, _judge_age(entry.marker, now, allow_old=request.allow_old)
    return entry, ""


def _judge_age(marker: Unfinished, now: float, *, allow_old: bool) -> str:
    """Say how old the copy is that continues. Raises BackupError if it is too old."""
    began = marker.began if marker.ts is None else Timestamp(marker.ts).physical_ms / 1000
    if began is None:
        return ""
    age = now - began
    if age > OLD_COPY_S and not allow_old:
        raise BackupError(
            f"{marker} began {_age_text(age)} ago, and would leave out the writes since then: add --start-over to copy "
            "the present data, or --allow-old if the source has not changed"
        )
    return f"continuing a copy that began {_age_text(age)} ago; it leaves out the writes since then"


def _age_text(seconds: float) -> str:
    """Return a duration in its largest unit of which it has at least two."""
    for unit, size in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size:,.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"
