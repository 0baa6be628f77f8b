"""Plans the start of a restore or copy: whether it resumes an interrupted run, and what it deletes first."""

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
    """What was observed in the target database before a restore or copy.

    Attributes:
        name: The target's URL, for messages.
        identity: A string that identifies the target's keyspace, whichever URL was used.
        markers: The markers of unfinished runs that overlap the spans to write.
        keys: The first existing key of each range that the run might write or delete.
        tables: The tables to restore, as they currently exist in the target.
        text_tables: The tables with text keys that share a key prefix with one of `tables`.
        other_kind: An error message if the target uses API v1 and holds the other kind of data, else empty.
        last_restore: The timestamp at which a restore or copy last wrote into the spans, or 0.
        is_promoted: Whether the target was a standby whose marker was deleted by hand, as in a failover.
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
        """Return the first of `spans` in which the target has a key outside `ignored`, together with that key."""
        for span in spans:
            for rest in span.without(ignored):
                for kind, key in self.keys:
                    if kind == rest.kind and rest.contains(key):
                        return span, key
        return None


class StartPlan(NamedTuple):
    """How a restore or copy starts. `Writer` carries this plan out.

    Attributes:
        marker: The interrupted run's marker if `continues` is true, and otherwise a new marker.
        discarded: The unfinished runs whose markers and data are deleted first.
        clears: Further spans that are deleted first.
        deletes_data: Whether the spans to delete contain any key.
        last_restore: `TargetFacts.last_restore` at planning time. If it has changed, another run has intervened.
    """

    marker: Unfinished
    continues: bool
    discarded: Sequence[Unfinished] = ()
    clears: Sequence[Span] = ()
    deletes_data: bool = False
    last_restore: int = 0

    @property
    def deleted_spans(self) -> list[Span]:
        """All spans whose keys are deleted first."""
        return [*self.clears, *(span for marker in self.discarded for span in marker.spans)]

    def left(self, span: Span) -> list[Span]:
        """Return the ranges within `span` that the marker does not yet record as written."""
        inside = filter(None, map(span.overlap, self.marker.spans))
        return [rest for each in inside for rest in each.without(self.marker.done)]


def plan_start(wanted: Unfinished, clears: Sequence[Span], target: TargetFacts, *, start_over: bool) -> StartPlan:
    """Decide whether the run `wanted` resumes an interrupted run or starts anew, after deleting `clears`.

    Raises BackupError if existing data or another unfinished run is in the way.
    """
    for marker in target.markers:
        # Starting over would stop the follower and delete all its tables, only to restore one table.
        if wanted.tables and state_of(marker) is State.FOLLOWING:
            raise BackupError(
                f"{target.name} holds {marker}, which is still following its source: restore the table into another "
                "database"
            )
    earlier = None if start_over else _own_marker(wanted, clears, target)
    discarded = [marker for marker in target.markers if marker is not earlier]
    if earlier is not None:
        return StartPlan(earlier, continues=True, discarded=discarded)
    if target.other_kind:
        raise BackupError(target.other_kind)
    doomed = [*clears, *(span for marker in discarded for span in marker.spans)]
    if (found := target.first_data(wanted.spans, doomed)) is not None:
        raise data_in_the_way(target.name, wanted, *found)
    deletes_data = target.first_data(doomed) is not None
    return StartPlan(wanted, False, discarded, clears, deletes_data, target.last_restore)


def _own_marker(wanted: Unfinished, clears: Sequence[Span], target: TargetFacts) -> Unfinished | None:
    """Return the marker of the interrupted run that `wanted` resumes, or None. Raises BackupError for another run."""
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
    """Return the error for a new run whose target already has `key` in `span`."""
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
) -> StartPlan:
    """Plan a copy of `spans` from `origin`. Raises BackupError."""
    if (replace or follows) and target.identity == origin.identity:
        raise InvalidArgument(f"{target.name} is the source itself, whose data must not be replaced")
    if follows and target.is_promoted and not start_over and target.first_data(spans):
        raise BackupError(
            f"{target.name} was a standby until a failover, so its data may be newer than the source's. To delete that "
            "data and make it a standby again, run this copy once with --replace --start-over"
        )
    # A separate identity keeps a plain copy from resuming a copy that follows.
    identity = f"{origin.identity} follow" if follows else origin.identity
    wanted = Unfinished("copy", origin.url, spans, identity, follows=follows)
    return plan_start(wanted, spans if replace else [], target, start_over=start_over)


def check_copy_age(marker: Unfinished, now: float, *, allow_old: bool) -> str:
    """Return a warning with the age of a resumed copy. Raises BackupError if it is too old, unless `allow_old`."""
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
    """Format a duration in days, hours, minutes or seconds, whichever is the largest with a count of at least two."""
    for unit, size in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size:,.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"
