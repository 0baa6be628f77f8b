"""The borders of single decisions: moments, ages, retention, regions, and what may be continued."""

import dataclasses
import datetime

import pytest
from msgspec.structs import replace

from pytikv import InvalidArgument, Timestamp
from pytikv.backup import BackupError, BackupInfo, Unfinished
from pytikv.backup.follow.following import NoteStatus, note_status
from pytikv.backup.format import manifests
from pytikv.backup.format.parts import BackupPart
from pytikv.backup.moments import check_log_moment, to_timestamp
from pytikv.backup.plan import backup_plan, restore_plan, retention
from pytikv.backup.plan.requests import RestoreRequest, Scope
from pytikv.backup.plan.restore_plan import Choice, choose_moment, moment_in
from pytikv.backup.plan.start_plan import TargetFacts, check_copy_age, plan_copy
from pytikv.backup.plan.tables import PartIndex
from pytikv.backup.spans import Span, joined
from pytikv.client.txn.admin.followers import Note
from pytikv.errors import WrongType
from pytikv.model.upkeep.footprint import TableLocation
from tests.backup.plan_samples import ALL, END, LOG, MANIFEST, MARKER, MIDDLE, ORIGIN, START

PLAN = MANIFEST.plan
LABEL = manifests.label(PLAN, [])
ELSEWHERE = replace(ORIGIN, cluster_id=2)
RAW = Span("raw", b"", b"")


def request(**options):
    return RestoreRequest(source="folder", store="url", **{"scope": Scope(), **options})


# --- arguments --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"tables": ["a", 1]}, WrongType, "list of names"),
        ({"tables": ["a"], "rename": ["a"]}, WrongType, "must map"),
        ({"tables": ["a"], "rename": {"a": 1}}, WrongType, "must map"),
        ({"tables": ["a"], "scope": Scope(end=b"z")}, InvalidArgument, "as a whole"),
        ({"tables": ["a"], "scope": Scope(kind="raw")}, InvalidArgument, "as a whole"),
    ],
)
def test_a_bad_choice_of_tables_is_refused(options, error, text):
    with pytest.raises(error, match=text):
        request(**options)


@pytest.mark.parametrize("keys", [{"start": b"a", "end": b"a"}, {"prefix": b"a", "start": b"a"}, {"kind": "both"}])
def test_an_empty_or_contradictory_scope_is_refused(keys):
    with pytest.raises(InvalidArgument):
        Scope(**keys)


def test_a_checked_scope_and_a_listed_backup_cannot_be_changed():
    for value, field in ((Scope(), "kind"), (BackupInfo("folder", "empty"), "state")):
        with pytest.raises(dataclasses.FrozenInstanceError):
            setattr(value, field, "other")


def test_a_request_risks_nothing_unless_it_says_so():
    plain = request()
    assert not any([plain.replace, plain.start_over, plain.skip_damaged, plain.allow_partial])


def test_only_spans_of_one_kind_that_touch_are_joined():
    apart = [RAW, Span("txn", b"", b"a"), Span("txn", b"b", b"c")]
    assert joined([Span("txn", b"e", b""), *apart, Span("txn", b"d", b"e")]) == [*apart, Span("txn", b"d", b"")]


# --- moments ----------------------------------------------------------------------------------------------------------


def test_a_moment_lies_between_the_years_2000_and_3000():
    first, end = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2000, 3000))
    tick = datetime.timedelta(milliseconds=1)
    for moment in (first, end - tick):
        assert to_timestamp(moment).physical_ms == round(moment.timestamp() * 1000)
    for moment in (first - tick, end, "newest"):
        with pytest.raises(InvalidArgument):
            check_log_moment(moment)


def test_without_the_moment_of_the_backup_only_the_end_of_its_log_is_known():
    log = LOG._replace(start=0)
    assert moment_in("latest", "folder", log) == Choice(END)
    with pytest.raises(BackupError, match="use --to latest"):
        moment_in(END - 1, "folder", log)


@pytest.mark.parametrize(
    ("to", "ts", "may_be_late"), [(START, START, False), (END, END, False), (END + 1, END, True), ("latest", END, True)]
)
def test_without_a_head_a_moment_says_what_is_unknown(to, ts, may_be_late):
    log = LOG._replace(head_problem="the head is missing")
    choice = moment_in(to, "folder", log)
    assert choice.unknown.startswith("the log's head file is damaged or missing")
    assert (choice.ts, "commits after" in choice.unknown) == (ts, may_be_late)
    with pytest.raises(BackupError, match="does not cover"):
        moment_in(START - 1, "folder", log)


@pytest.mark.parametrize(
    ("to", "ended", "half"), [(MIDDLE, False, False), (MIDDLE + 1, False, True), ("latest", True, True)]
)
def test_only_the_moments_that_are_affected_get_a_warning(to, ended, half):
    warning = moment_in(to, "folder", LOG._replace(ended="it was lost", before_restore=MIDDLE)).warning
    assert ("because it was lost" in warning, f"--to {MIDDLE} is before it" in warning) == (ended, half)
    assert not moment_in(to, "folder", LOG).warning


@pytest.mark.parametrize("is_text", [False, True])
def test_latest_continues_only_the_restore_of_the_same_table_and_backup(is_text):
    head = TableLocation("user", b"a/", is_text).head
    begun = Unfinished("restore", "", [Span("txn", head, head + b"x")], f"id@{MIDDLE}", MIDDLE, tables=["user"])

    def chosen(marker, prefix=b"a/"):
        return choose_moment(request(to="latest", tables=["user"], scope=Scope(prefix=prefix)), "", LOG, [marker]).ts

    assert chosen(begun) == MIDDLE
    assert chosen(begun, b"a") == chosen(replace(begun, identity="x@1")) == chosen(replace(begun, tables=[])) == END


# --- what may be continued --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("age", "text"),
    [
        (-5, "0 s"),
        (119, "119 s"),
        (120, "2 minutes"),
        (7199, "119 minutes"),
        (7200, "2 hours"),
        (172_799, "47 hours"),
        (172_800, "2 days"),
    ],
)
def test_a_copy_that_continues_tells_its_age(age, text):
    for marker in (replace(MARKER, ts=Timestamp.compose(10**12)), replace(MARKER, ts=None, began=10**9)):
        assert f"began {text} ago" in check_copy_age(marker, 10**9 + age, allow_old=True)


def test_a_copy_is_old_after_an_hour_unless_its_age_is_unknown():
    marker = replace(MARKER, ts=None, began=0)
    check_copy_age(marker, 3600, allow_old=False)
    with pytest.raises(BackupError, match="--allow-old"):
        check_copy_age(marker, 3601, allow_old=False)
    assert check_copy_age(replace(marker, began=None), 3601, allow_old=False) == ""


@pytest.mark.parametrize(("follows", "start_over", "has_data"), [(0, 0, 1), (1, 1, 1), (1, 0, 0)])
def test_a_former_standby_is_protected_only_from_a_follower_that_would_delete_its_data(follows, start_over, has_data):
    target = TargetFacts("target", "other", keys=[("txn", b"key")] * has_data, is_promoted=True)
    entry = plan_copy(ORIGIN, [ALL], target, replace=True, start_over=start_over, follows=follows)
    assert (entry.deletes_data, entry.last_restore) == (has_data, 0)


def test_a_store_does_not_follow_itself():
    options = {"replace": False, "start_over": False, "follows": True}
    with pytest.raises(InvalidArgument, match="the source itself"):
        plan_copy(ORIGIN, [ALL], TargetFacts("target", ORIGIN.identity), **options)
    with pytest.raises(BackupError, match="already has data"):
        plan_copy(ORIGIN, [ALL], TargetFacts("target", "other", keys=[("txn", b"key")]), **options)


@pytest.mark.parametrize(
    ("plan", "origin", "is_encrypted", "text"),
    [
        (PLAN, ORIGIN, True, "holds an unencrypted"),
        (LABEL, ORIGIN, False, "holds an encrypted"),
        (LABEL, ELSEWHERE, True, r"\(tikv://source, cluster 1\)"),
        (PLAN, ELSEWHERE, False, r"\(all transactional keys of tikv://source, cluster 1\)"),
        (PLAN, replace(ORIGIN, cf="lock"), False, r"cluster 1, column family default\)"),
    ],
)
def test_a_refusal_says_which_unfinished_backup_is_in_the_folder(plan, origin, is_encrypted, text):
    with pytest.raises(BackupError, match=text):
        backup_plan.plan_to_continue("folder", plan, origin, [ALL], None, is_encrypted=is_encrypted)


@pytest.mark.parametrize(
    ("label", "text"),
    [
        ({"origin": ELSEWHERE}, "of other data"),
        ({"kinds": ["txn", "raw"]}, "of other data"),
        ({"bounds": "of a range"}, "of other data"),
        ({"ts": None}, "of other data"),
        ({}, "without --encrypt-to"),
        ({"recipients": ["a", "b"]}, "with --encrypt-to 'a' --encrypt-to 'b'"),
    ],
)
def test_a_log_continues_only_a_backup_of_the_same_data_for_the_same_recipients(label, text):
    with pytest.raises(BackupError, match=text):
        backup_plan.log_start("folder", replace(LABEL, **label), ORIGIN, ALL, ["a"])


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ({}, NoteStatus.INTACT),
        ({"reached": 51}, NoteStatus.INTACT),
        ({"reached": 49}, NoteStatus.REWOUND),
        ({"reached": 0}, NoteStatus.REWOUND),
        ({"run": "other"}, NoteStatus.TAKEN_OVER),
        ({"run": "other", "reached": 49}, NoteStatus.REWOUND),
        ({"run": "other", "reached": 0}, NoteStatus.TAKEN_OVER),
        ({"run": "other", "reached": 49, "since": 20}, NoteStatus.TAKEN_OVER),
    ],
)
def test_a_note_tells_a_successor_from_a_source_that_was_put_back(stored, expected):
    own = Note(b"", b"", 10, run="own", reached=50)
    assert note_status(own._replace(**stored), own) is expected


# --- retention --------------------------------------------------------------------------------------------------------


def candidate(name, state="complete", *, has_log=False, is_followed=False):
    info = BackupInfo(f"root/{name}", state, until=Timestamp(END).datetime if has_log else None)
    return retention.Candidate(info, replace(LABEL, id=name), is_followed, changed=0)


@pytest.mark.parametrize("old", [candidate("old", "unfinished"), candidate("old", is_followed=True)])
def test_a_backup_that_may_be_running_stays_for_seven_days(old):
    week = datetime.timedelta(days=7).total_seconds()
    assert retention.expired([old, candidate("new")], 1, week - 1) == []
    assert retention.expired([old, candidate("new")], 1, week) == [0]


def test_a_copy_of_a_folder_without_its_log_does_not_hide_that_log():
    old, new, newest = (candidate(name, has_log=True) for name in ("old", "new", "newest"))
    assert retention.expired([old, old, old, new, candidate("newest"), newest], 2, 0) == [0, 1, 2]


# --- the work of a restore --------------------------------------------------------------------------------------------


def parts_of(sizes):
    """Return a part for each number of pairs and bytes. Part `n` begins at the key that is the byte `n`."""
    return [
        BackupPart(str(at), Span("txn", bytes([at]), bytes([at + 1])), 0, "", *size, 0) for at, size in enumerate(sizes)
    ]


def planned(sizes, regions=()):
    manifest = manifests.Manifest(replace(PLAN, regions=list(regions)), parts_of(sizes))
    backup = restore_plan.BackupFacts("folder", manifest, None, Choice(), {}, [])
    return restore_plan.plan_restore(request(), backup, restore_plan.select(request(), backup), TargetFacts("", ""))


@pytest.mark.parametrize("nearly_full", [(499_999, 1), (1, (64 << 20) - 1)])
def test_a_new_region_begins_after_each_full_one(nearly_full):
    plan = planned([nearly_full, (1, 1)] * 3)
    assert [span.start for span in plan.borders] == [b"\2", b"\4"]
    assert not plan.checks


def test_the_regions_of_the_source_come_back_unless_they_are_empty():
    regions = [Span("txn", b"\1", b"\2"), Span("txn", b"\2", b""), Span("raw", b"\3", b"")]
    assert [span.start for span in planned([(1, 1), (0, 0), (1, 1), (1, 1)], regions).borders] == [b"\2"]


def test_values_are_large_if_they_average_more_than_a_mebibyte():
    assert not planned([(0, 0), (3, 3 << 20)]).has_large_values
    assert planned([(1, 1), (3, (3 << 20) + 1)]).has_large_values


@pytest.mark.parametrize(("jobs", "order"), [(1, "abcdefg"), (2, "aebfcgd"), (3, "adgbecf"), (9, "abcdefg")])
def test_tasks_that_run_at_once_are_far_apart(jobs, order):
    assert "".join(restore_plan.spread("abcdefg", jobs)) == order


@pytest.mark.parametrize(("start", "end", "found"), [(b"", b"", "134"), (b"\2", b"\4", "3"), (b"\3x", b"", "34")])
def test_the_parts_of_a_range_are_found_across_holes(start, end, found):
    index = PartIndex([part for part in parts_of([(1, 1)] * 5) if part.file in "134"])
    assert "".join(part.file for part, _ in index.parts_in(Span("txn", start, end))) == found


def test_a_selection_outside_the_backup_is_refused():
    with pytest.raises(BackupError, match="none of the selected keys; it covers only all transactional keys"):
        restore_plan.selected("folder", PLAN, Scope(kind="raw"))
