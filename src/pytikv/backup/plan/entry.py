"""How a restore or a copy enters its target: which run it continues, and what it deletes first."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupError
from pytikv.backup.format.manifests import Origin
from pytikv.backup.markers import State, Unfinished, state_of
from pytikv.backup.spans import Kind, Span
from pytikv.errors import InvalidArgument, format_key
from pytikv.model.upkeep.footprint import Footprint
from pytikv.types import Timestamp

OLD_COPY_S: Final = 3600


class TargetFacts(NamedTuple):
    """What a store has in and around the spans of a run.

    Attributes:
        name: Its URL, for messages.
        identity: The same for all URLs of its keyspace.
        markers: The unfinished runs that overlap the spans.
        keys: Some of its keys. Of each range that matters to the run and has data, the first key is among them.
        tables: The tables to restore, as the store has them now.
        text_tables: The tables with text keys that have the prefix of one of them.
        other_kind: Why a store with API v1 cannot take this kind of data, or empty.
        last_restore: When a run last wrote into the spans, or 0.
        is_promoted: Whether the marker of a copy that followed into the spans was deleted by hand.
    """

    name: str
    identity: str
    markers: Sequence[Unfinished] = ()
    keys: Sequence[tuple[Kind, bytes]] = ()
    tables: Sequence[Footprint] = ()
    text_tables: Sequence[Footprint] = ()
    other_kind: str = ""
    last_restore: int = 0
    is_promoted: bool = False

    def first_data(self, spans: Iterable[Span], ignored: Sequence[Span] = ()) -> tuple[Span, bytes] | None:
        """Return the first of `spans` that has a key outside `ignored`, and that key."""
        for span in spans:
            for rest in span.without(ignored):
                for kind, key in self.keys:
                    if kind == rest.kind and rest.contains(key):
                        return span, key
        return None


class Entry(NamedTuple):
    """The plan that `Writer` carries out.

    Attributes:
        marker: The earlier run's marker if the run `continues`, and otherwise a new one.
        discarded: The runs whose markers and data are deleted first.
        clears: Further spans that are deleted first.
        deletes_data: Whether any of these has data.
        last_restore: As it was observed. If it changes, another run has come in between.
    """

    marker: Unfinished
    continues: bool
    discarded: Sequence[Unfinished] = ()
    clears: Sequence[Span] = ()
    deletes_data: bool = False
    last_restore: int = 0

    def left(self, span: Span) -> list[Span]:
        """Return the parts of a span that are still to be written."""
        inside = filter(None, map(span.overlap, self.marker.spans))
        return [rest for each in inside for rest in each.without(self.marker.done)]


def plan_entry(wanted: Unfinished, clears: Sequence[Span], target: TargetFacts, *, start_over: bool) -> Entry:
    """Plan the run that `wanted` describes, and that may delete `clears`. Raises BackupError."""
    for marker in target.markers:
        # Starting over would end the follower and delete all its tables, for the sake of one.
        if wanted.tables and state_of(marker) is State.FOLLOWING:
            raise BackupError(f"{target.name} holds {marker}, which follows: restore the table into another store")
    earlier = None if start_over else _own_marker(wanted, clears, target)
    discarded = [marker for marker in target.markers if marker is not earlier]
    if earlier is not None:
        return Entry(earlier, continues=True, discarded=discarded)
    if target.other_kind:
        raise BackupError(target.other_kind)
    doomed = [*clears, *(span for marker in discarded for span in marker.spans)]
    if (found := target.first_data(wanted.spans, doomed)) is not None:
        raise data_in_the_way(target.name, wanted, *found)
    deletes_data = target.first_data(doomed) is not None
    return Entry(wanted, False, discarded, clears, deletes_data, target.last_restore)


def _own_marker(wanted: Unfinished, clears: Sequence[Span], target: TargetFacts) -> Unfinished | None:
    """Return the marker to continue from. Raises BackupError if that of another run is in the way."""
    for marker in target.markers:
        if marker.spans == wanted.spans and marker.identity == wanted.identity:
            return marker
        refusal = f"{target.name} holds {marker}: {marker.advice}"
        if state_of(marker) is not State.DELETING:
            raise BackupError(f"{refusal}, or add --start-over to delete all data in its range")
        # A run that was stopped while it deleted is no obstacle for one that deletes the same keys.
        if any(span.without(clears) for span in marker.spans):
            raise BackupError(refusal)
    return None


def data_in_the_way(store: str, wanted: Unfinished, span: Span, key: bytes) -> BackupError:
    """Return the refusal of a new run whose `span` has a key."""
    if wanted.tables:
        where = "in " + " or ".join(f"table {name!r}" for name in wanted.tables)
        instead = "restore it under another name with --as"
    else:
        where = f"among {span}"
        instead = "use an empty keyspace (`pytikv keyspace create NAME`)"
    return BackupError(
        f"{store} already has data {where}, such as {format_key(key)}: {instead}, or add --replace to delete that data "
        "first"
    )


def plan_copy(
    origin: Origin, spans: list[Span], target: TargetFacts, *, replace: bool, start_over: bool, follows: bool
) -> Entry:
    """Plan a copy of `spans` from `origin`. Raises BackupError."""
    if (replace or follows) and target.identity == origin.identity:
        raise InvalidArgument(f"{target.name} is the source itself, whose data must not be replaced")
    if follows and target.is_promoted and not start_over and target.first_data(spans):
        raise BackupError(
            f"{target.name} was a standby until a failover, so its data may be newer than the source's. To delete that "
            "data and make it a standby again, run this copy once with --replace --start-over"
        )
    # With another identity, no copy without a follower takes the marker for its own.
    identity = f"{origin.identity} follow" if follows else origin.identity
    wanted = Unfinished("copy", origin.url, spans, identity, follows=follows)
    return plan_entry(wanted, spans if replace else [], target, start_over=start_over)


def judge_age(marker: Unfinished, now: float, *, allow_old: bool) -> str:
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
