"""The decisions of a restore, for every combination of its flags and many states of backup and target."""

import ast
import dataclasses
import datetime
import functools
import itertools
import json
import re

import msgspec
import pytest
from msgspec import UNSET
from msgspec.structs import replace

from pytikv import InvalidArgument, Timestamp
from pytikv.backup import BackupDamaged, BackupError, Unfinished
from pytikv.backup.markers import TRANSITIONS, Event, State, in_state, next_state, state_of
from pytikv.backup.plan.requests import RestoreRequest, Scope
from pytikv.backup.plan.restore_plan import BackupFacts, choose_moment, moment_in, plan_restore, select
from pytikv.backup.plan.start_plan import TargetFacts
from pytikv.backup.spans import Span, joined, pieces
from pytikv.model.upkeep.footprint import TableLocation, footprint
from tests.backup.plan_samples import ALL, END, LOG, MANIFEST, MARKER, MIDDLE, ORIGIN, PARTS, START, USER
from tests.support.paths import ROOT

LOGS = {"none": None, "sound": LOG, "ended": LOG._replace(ended="why"), "gap": LOG._replace(end=MIDDLE, problem="gap")}
KEYS = {"empty": [], "user": [USER.place.head + b"\x14row"], "other": [b"order_1"]}


@dataclasses.dataclass(frozen=True)
class Case:
    table: str
    to: object
    replace: bool
    start_over: bool
    skip_damaged: bool
    log: str
    damaged: str | None
    keys: str
    marker: str
    is_source: bool

    @property
    def name(self):
        return {"": None, "--table": "user", "--table --as": "before"}[self.table]

    @property
    def request(self):
        return RestoreRequest(
            source="folder",
            store="tikv://target",
            scope=Scope(),
            tables=["user"] if self.table else None,
            rename={"user": "before"} if self.name == "before" else None,
            to=self.to,
            replace=self.replace,
            start_over=self.start_over,
            skip_damaged=self.skip_damaged,
        )

    @property
    def markers(self):
        if self.marker == "none":
            return []
        if self.marker == "foreign":
            return [Unfinished("copy", "elsewhere", [ALL], "other", run="r")]
        # The same command has begun when the log reached MIDDLE, and has written its first task.
        to = MIDDLE if self.to == "latest" else self.to
        first = first_plan(dataclasses.replace(self, to=to, marker="none", keys="empty", log="sound", damaged=None))
        marker = replace(first.entry.marker, ts=first.ts, run="r", done=[first.tasks[0].span])
        if self.to == "latest" and self.marker != "timed":
            marker = replace(marker, is_latest=UNSET if self.marker == "older" else True)
        return [in_state(marker, State.DELETING if self.marker == "deleting" else State.STOPPED)]

    def plan(self):
        request, markers, log = self.request, self.markers, LOGS[self.log]
        moment = choose_moment(request, "folder", log, markers)
        damage = {part: "is missing" for part in PARTS if part.file == self.damaged}
        backup = BackupFacts("folder", MANIFEST, log, moment, damage, [USER] if self.table else [])
        selection = select(request, backup)
        live = [footprint(move.restored.place, None) for move in selection.moves]
        keys = [("txn", key) for key in KEYS[self.keys]]
        target = TargetFacts("target", ORIGIN.identity if self.is_source else "2/DEFAULT", markers, keys, live)
        return plan_restore(request, backup, selection, target)

    @property
    def continues(self):
        return self.marker in ("own", "older") and not self.start_over

    @property
    def ts(self):
        if self.to == "latest":
            return MIDDLE if self.continues else END
        return START if self.to == "backup" else self.to

    def refusal_of_the_backup(self):
        if self.to != "backup" and self.log == "none":
            return "has no log"
        if self.to != "backup" and self.log == "gap" and self.ts > MIDDLE and not self.skip_damaged:
            return f"restore only up to --to {MIDDLE}"
        if self.damaged and (self.damaged == "second" or not self.table) and not self.skip_damaged:
            return "is missing"
        return None

    def refusal(self):
        """Return what the guides say about this case, in the order in which a user meets it."""
        if refusal := self.refusal_of_the_backup():
            return refusal
        is_followed = self.is_source and self.log != "ended"
        if self.to == "latest" and is_followed and (self.replace or self.start_over) and not self.continues:
            return "restore to a fixed timestamp"
        if self.marker == "foreign" and not self.start_over:
            return "holds an unfinished copy"
        if self.marker == "timed" and not self.start_over:
            return f"--to {MIDDLE}: run that restore again to finish it, or add --start-over"
        if self.marker == "deleting" and not self.start_over and not self.replace:
            return "stopped while it deleted"
        is_in_the_way = self.keys != "empty" if not self.table else self.keys == self.name
        if is_in_the_way and not self.replace and self.marker == "none":
            return "already has data"
        return None


first_plan = functools.cache(Case.plan)


def cases(table, to):
    both = [False, True]
    markers = ["none", "own", "foreign", "deleting"]
    if to == "latest":
        # A restore --to MIDDLE, and one of a release that did not store how the moment was named.
        markers += ["timed", "older"]
    for rest in itertools.product(both, both, both, LOGS, [None, "second", "third"], KEYS, markers, both):
        case = Case(table, to, *rest)
        # The state of the log matters only with --to, and the identity of the store only with --to latest.
        if (to == "backup" and case.log != "sound") or (to != "latest" and not case.is_source):
            continue
        # A backup that is refused, or has damage of two kinds, meets only the target with the most to lose.
        is_bad = case.refusal_of_the_backup() or (case.damaged and case.log != "sound")
        if not is_bad or (case.keys == "user" and case.is_source):
            yield case


@pytest.mark.parametrize("to", ["backup", "latest", pytest.param(MIDDLE, marks=pytest.mark.long)])
@pytest.mark.parametrize("table", ["", "--table", "--table --as"])
def test_every_combination_gives_the_documented_refusal_or_a_safe_plan(table, to):
    planned = 0
    for case in cases(table, to):
        try:
            plan = case.plan()
        except BackupError as error:
            plan = str(error)
        if isinstance(plan, str):
            assert (case.refusal() or "no refusal was due") in plan, case
            continue
        assert case.refusal() is None, case
        check_plan(case, plan)
        planned += 1
    assert planned > 100


def check_plan(case, plan):
    entry, keys = plan.entry, KEYS[case.keys]
    assert (plan.ts, entry.continues) == (case.ts, case.continues), case
    # Each key of the range is written exactly once, by this run or by the one that it continues.
    assert joined([*(task.span for task in plan.tasks), *entry.marker.done]) == joined(entry.marker.spans), case
    doomed = [*entry.clears, *(span for marker in entry.discarded for span in marker.spans)]
    deleted = [key for key in keys if any(span.contains(key) for span in doomed)]
    assert entry.deletes_data == bool(deleted), case
    if deleted:
        assert case.replace or case.start_over, case
        assert not case.continues, case
        assert set(plan.tasks) <= set(plan.checks), case
    if case.table and case.marker != "foreign":
        head = TableLocation(case.name, b"", is_text=False).head
        assert all(span.start.startswith(head) for span in [*doomed, *entry.marker.spans]), case
    if not case.continues:
        assert [key for key in keys if any(span.contains(key) for span in entry.marker.spans)] in ([], deleted), case


def test_a_request_is_frozen_and_refuses_contradictions():
    request = RestoreRequest(source="folder", store="tikv://target", scope=Scope(), tables=["user"])
    with pytest.raises(dataclasses.FrozenInstanceError):
        request.replace = True
    with pytest.raises(InvalidArgument, match="not among the tables"):
        dataclasses.replace(request, tables=None, rename={"user": "before"})
    with pytest.raises(InvalidArgument, match="restored as a whole"):
        dataclasses.replace(request, scope=Scope(start=b"a"))


def test_a_time_that_was_cut_to_seconds_still_names_the_start_of_the_log():
    second = Timestamp(START).datetime.replace(microsecond=0)
    assert moment_in(second, "folder", LOG).ts == moment_in(Timestamp(START).datetime, "folder", LOG).ts == START
    for early in (second - datetime.timedelta(milliseconds=1), START - 1):
        with pytest.raises(BackupError, match="does not cover"):
            moment_in(early, "folder", LOG)
    with pytest.raises(BackupDamaged):
        moment_in(MIDDLE + 1, "folder", LOGS["gap"])


def test_pieces_cover_the_spans_and_cross_no_bound():
    bounds = [(start, end) for start in (b"", b"a", b"b") for end in (b"b", b"c", b"") if not end or start < end]
    for chosen in itertools.combinations([Span("txn", *each) for each in bounds], 3):
        found = pieces(chosen)
        for key in (b"", b"a", b"b", b"c"):
            assert sum(piece.contains(key) for piece in found) == any(span.contains(key) for span in chosen)
        for piece, span in itertools.product(found, chosen):
            assert span.within(piece.start, piece.end) in (None, piece)


# --- markers ----------------------------------------------------------------------------------------------------------

STORED_FIELDS = """operation source spans identity ts run done txn_pairs raw_pairs payload expiring expired tables began
    txn_digest raw_digest last_expiry is_stopped follows position"""


@pytest.mark.parametrize(("state", "event"), TRANSITIONS)
def test_each_transition_stores_its_state_in_the_fields_of_earlier_releases(state, event):
    old = None if state is State.ABSENT else in_state(MARKER, state)
    assert state_of(old) is state
    if (new := next_state(old, event)) is not State.ABSENT:
        # A run that claims the range brings its own marker.
        stored = msgspec.json.encode(in_state(MARKER if event is Event.CLAIM else old or MARKER, new))
        assert state_of(msgspec.json.decode(stored, type=Unfinished)) is new
        assert list(json.loads(stored)) == STORED_FIELDS.split()


def test_a_run_that_was_deleting_can_be_neither_continued_nor_finished():
    for event in (Event.TAKE_OVER, Event.FINISH, Event.FOLLOW):
        with pytest.raises(AssertionError, match="no transition"):
            next_state(in_state(MARKER, State.DELETING), event)


@pytest.mark.long
def test_backups_use_no_private_attribute_of_another_object():
    for path in (ROOT / "src/pytikv/backup").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Attribute) and re.match("_[a-z]", node.attr) and node.attr != "_replace":
                assert ast.unparse(node.value) == "self", f"{path}:{node.lineno}"
