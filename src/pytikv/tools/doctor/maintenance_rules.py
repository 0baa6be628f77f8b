"""Evaluate the evidence about maintenance tasks, and return findings. No I/O.

A finding that needs action has a `Kind`, and its advice names the command to run. `doctor` prints these findings, and
`maintain` exports them. All thresholds are here: the alert rules only require a finding to last a while.
"""

import dataclasses
import shlex
from collections.abc import Iterator, Sequence
from typing import Final

from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.figures import DAY_S, SHOWN, duration, plural, seconds_between
from pytikv.tools.doctor.findings import Finding, Kind, Severity

OK, INFO, WARNING = Severity.OK, Severity.INFO, Severity.WARNING

_FIRST_GC_S: Final = 3600.0  # how long a new cluster may go without garbage collection
_GC_LATE_S: Final = 2 * 3600.0
_LAG_S: Final = 300.0
_STALLED_S: Final = 600.0
_FOREVER_S: Final = 100 * 365 * DAY_S

_START_MAINTAIN: Final = "keep `pytikv maintain` running, or schedule `pytikv maintain --once`"
_WAIT_FOR_RESTORE: Final = "first let the restore or copy into this table finish, or use its source instead. Then: "
_GIVE_UP: Final = "If you no longer need these backups, move them out of the folder of --backups"
_ASK_TIDB: Final = "TiDB collects the garbage of this cluster: check that it runs, and its tidb_gc_life_time"


# --- garbage collection -----------------------------------------------------------------------------------------------


def collection(found: ev.Collection) -> list[Finding]:
    """Report garbage collection that is late, and barriers that hold it back by over a day beyond the life time."""
    forgotten = [one for one in found.barriers if one.age_s > found.life_time_s + DAY_S]
    if forgotten:
        # These barriers explain the old safe point, so advice to collect more often would not help.
        return [_forgotten(barrier, found) for barrier in forgotten]
    if found.is_embedded:
        # Only commits move its safe point, so an old one is normal.
        return [Finding(OK, "the store collects its garbage while programs write", (_safe_point_age(found),))]
    advice = _ASK_TIDB if found.has_tidb else _START_MAINTAIN
    if not found.gc_safe_point:
        return [_never_collected(found, advice)]
    late_s = seconds_between(found.gc_safe_point, found.now) - found.life_time_s
    shown = _safe_point_lines(found)
    if late_s > DAY_S:
        return [Finding(WARNING, "garbage collection is far behind", shown, advice, Kind.GC_BEHIND)]
    if late_s > _GC_LATE_S:
        return [Finding(INFO, "garbage collection is behind", shown, "it usually runs every 10 minutes")]
    return [Finding(OK, "garbage is collected", shown)]


def _never_collected(found: ev.Collection, advice: str) -> Finding:
    if not found.keeps_versions or found.cluster_age_s <= _FIRST_GC_S:
        return Finding(INFO, "old versions were never collected", (), advice)
    age = f"the cluster is {duration(found.cluster_age_s)} old"
    kept = "replaced and deleted values stay on disk; with API v2, so do raw values, even after their TTL"
    return Finding(WARNING, "the GC safe point has never moved", (age, kept), advice, Kind.GC_BEHIND)


def _safe_point_lines(found: ev.Collection) -> tuple[str, ...]:
    lines = [_safe_point_age(found)]
    holding = [one for one in found.barriers if one.age_s > found.life_time_s]
    lines += [f"held back by the barrier {one.name!r}, {duration(one.age_s)} old" for one in holding[:SHOWN]]
    if (lag_s := seconds_between(found.gc_safe_point, found.txn_safe_point)) > 1:
        lines.append(f"{duration(lag_s)} behind the transaction safe point")
    return tuple(lines)


def _safe_point_age(found: ev.Collection) -> str:
    if not found.gc_safe_point:
        return "the GC safe point has never moved"
    return f"the GC safe point is {duration(seconds_between(found.gc_safe_point, found.now))} old"


def _forgotten(barrier: ev.Barrier, found: ev.Collection) -> Finding:
    title = f"garbage collection is held back by the barrier {barrier.name!r}"
    end = "never expires" if barrier.ttl_s > _FOREVER_S else f"expires in {duration(barrier.ttl_s)}"
    shown = (f"it keeps the versions of the last {duration(barrier.age_s)}, and {end}", _safe_point_age(found))
    advice = f"if no program needs these versions any more, run {_deletion(barrier)}"
    return Finding(WARNING, title, shown, advice, Kind.GC_BARRIER, barrier.name)


def _deletion(barrier: ev.Barrier) -> str:
    where = "" if barrier.keyspace_id is None else f" with the URL of keyspace {barrier.keyspace_id}"
    return _command("gc", "--delete-barrier", barrier.name) + where


def _command(*words: str) -> str:
    return f"`pytikv {shlex.join(words)}`"


# --- tables -----------------------------------------------------------------------------------------------------------


def tables(found: ev.Tables) -> list[Finding]:
    """Report indexes and references that are not ready, unfinished migrations, and expired rows that pile up."""
    findings = []
    for table in found.tables:
        for finding in _table_findings(table, found.module if table.is_declared else "MODULE"):
            # A restore or a copy fails if another process writes to its range.
            advice = f"{_WAIT_FOR_RESTORE}{finding.advice}" if table.is_written else finding.advice
            findings.append(dataclasses.replace(finding, advice=advice))
    findings = findings or [Finding(OK, f"{plural(len(found.tables), 'table')}, nothing to do")]
    if not found.is_complete:
        advice = "name them all with --tables"
        findings.append(
            Finding(
                INFO,
                "the search for tables ended early, because the database has too many keys outside tables",
                (),
                advice,
            )
        )
    return findings


def _table_findings(table: ev.TableState, module: str) -> Iterator[Finding]:
    label, apply = table.label, _command("schema", "apply")
    advice = f"{_command('schema', 'status')} lists the migrations that are due"
    if not table.is_owned:
        make = _command("schema", "make", "initial", "--from-store", "--tables", module)
        apply = f"{make}, then {apply} and {_command('schema', 'finish')}"
        advice = "if these are the tables of the newest release, follow the advice in the error"
    yield from _migration_findings(table)
    if table.mismatch:
        yield Finding(WARNING, f"table {label!r} cannot be used", (table.mismatch,), advice, Kind.TABLE_MISMATCH, label)
    # A class that cannot write its table cannot build an index either, and the mismatch has the advice.
    can_build = table.is_owned or not (table.is_declared and table.mismatch)
    for index in table.indexes:
        if can_build or index.state in ("undeclared", "leaving"):
            yield _index_finding(table, index, module)
    for name, _, reason in table.references:
        title = f"the reference {name!r} of table {label!r} is not ready"
        yield Finding(WARNING, title, (reason,), f"run {apply}", Kind.REFERENCE_NOT_READY, f"{label}.{name}")
    if table.divergent:
        title = f"table {label!r} has indexes or checks that do not work as they are written"
        make = _command("schema", "make", "NAME", "--tables", module)
        advice = f"correct them in the declaration, and run {make}, schema apply and schema finish"
        if not table.is_owned:
            advice = f"run {apply}. Then {advice}"
        yield Finding(WARNING, title, table.divergent, advice, Kind.RULE_DIVERGENT, label)
    if table.expired:
        title = f"expired rows pile up in table {label!r}"
        swept = "no sweep is recorded"
        if table.unswept_s is not None:
            swept = f"the last recorded sweep was {duration(table.unswept_s)} ago"
        shown = (f"at least {plural(table.expired, 'row')}; {swept}",)
        sweep = _command("table", "sweep", table.name, "--tables", module)
        advice = f"run {sweep}, and give these tables to `pytikv maintain`"
        yield Finding(WARNING, title, shown, advice, Kind.EXPIRED_ROWS, label)


def _migration_findings(table: ev.TableState) -> Iterator[Finding]:
    for file, command in {one.name: one.state for one in table.migrations}.items():
        title = f"the migration {file} of table {table.label!r} is unfinished"
        shown = tuple(one.reason for one in table.migrations if one.name == file)[:SHOWN]
        advice = f"run {_command('schema', command)}"
        if command == "finish":
            advice = f"once the previous release has stopped permanently, {advice}"
        yield Finding(WARNING, title, shown, advice, Kind.MIGRATION_UNFINISHED, f"{table.label}.{file}")


def _index_finding(table: ev.TableState, index: ev.Unready, module: str) -> Finding:
    what, shown = f"index {index.name!r} of table {table.label!r}", (index.reason,)
    drop = _command("table", "drop-index", table.name, index.name, "--tables", module)
    if index.state == "undeclared":
        # This is normal while two releases run, and only makes writes more expensive.
        return Finding(INFO, f"{what} is not declared", (), f"when no release uses it, run {drop}")
    if table.is_owned:
        advice = f"unless a migration is running, run {_command('schema', 'status')}, which says what is due"
    elif index.state == "leaving":
        advice = f"run {drop}"
    else:
        build = _command("table", "build-index", table.name, index.name, "--tables", module)
        advice = f"unless a build is running, run {build}"
    return Finding(WARNING, f"{what} is not ready", shown, advice, Kind.INDEX_NOT_READY, f"{table.label}.{index.name}")


# --- followers, jobs, restores and backups ----------------------------------------------------------------------------


def followers(found: Sequence[ev.Follower]) -> list[Finding]:
    """Report the log backups and standby copies of this keyspace that lag behind it."""
    findings = []
    for name, barrier, is_starting in found:
        what = f"the follower {name or barrier.name!r}"
        if is_starting:
            findings.append(Finding(INFO, f"{what} has been making its full copy for {duration(barrier.age_s)}"))
        elif barrier.age_s > _LAG_S:
            advice = (
                "if it has stopped, run its `pytikv backup --follow` or `pytikv copy --follow` again."
                f" To give it up, run {_deletion(barrier)}"
            )
            title = f"{what} is {duration(barrier.age_s)} behind"
            shown = ("the newer commits would be lost if this database were lost",)
            findings.append(Finding(WARNING, title, shown, advice, Kind.FOLLOWER_BEHIND, name or barrier.name))
    return findings or [Finding(OK, f"{plural(len(found), 'follower')}{', up to date' if found else ''}")]


def jobs(found: Sequence[ev.Job]) -> list[Finding]:
    """Report the unfinished jobs that have made no progress for `_STALLED_S`."""
    findings = []
    for job in found:
        if job.idle_s > _STALLED_S:
            shown = (f"{job.operation} {job.subject}".strip(), f"its last step was {duration(job.idle_s)} ago")
            advice = f"start it again to continue it, or give it up with {_command('jobs', 'cancel', job.name)}"
            findings.append(
                Finding(WARNING, f"job {job.name!r} has stalled", shown, advice, Kind.JOB_STALLED, job.name)
            )
    return findings or [Finding(OK, f"{plural(len(found), 'job')} running", tuple(job.name for job in found[:SHOWN]))]


def restores(found: Sequence[ev.Restore]) -> list[Finding]:
    """Report the unfinished restores and copies into this keyspace, with a warning if one has stalled."""
    return [_restore_finding(one) for one in found] or [Finding(OK, "none is unfinished")]


def _restore_finding(one: ev.Restore) -> Finding:
    if one.is_following:
        return _standby_finding(one)
    if one.will_follow:
        advice = f"run its follower again: {_command('copy', one.source, 'URL', '--follow')}, with the same options"
    elif one.operation == "copy":
        advice = f"{one.advice}: {_command('copy', one.source, 'URL')}, with the same options"
    else:
        advice = f"{one.advice}: {_command('restore', one.source)}, with the same options"
    shown = ("programs see only a part of its data", f"its last progress was {duration(max(0.0, one.idle_s))} ago")
    if one.is_stopped or one.idle_s > _STALLED_S:
        return Finding(WARNING, f"{one.summary} has stalled", shown, advice, Kind.RESTORE_STALLED, one.source)
    return Finding(INFO, f"there is {one.summary}", shown, f"if it has stopped, {advice}")


def _standby_finding(one: ev.Restore) -> Finding:
    follow = ("copy", one.source, "URL", "--follow")
    title = f"this standby is {duration(max(0.0, one.idle_s))} behind {one.source}"
    if one.ended:
        advice = (
            f"if the source has the right data, run {_command(*follow, '--start-over')} once, with the same options."
            " It deletes the standby's data first"
        )
        return Finding(WARNING, f"{title}, and cannot go on", (one.ended,), advice, Kind.FOLLOWER_BEHIND, one.source)
    if one.idle_s > _LAG_S:
        advice = f"if its follower has stopped, run {_command(*follow)} with the same options, and keep it running"
        return Finding(WARNING, title, (), advice, Kind.FOLLOWER_BEHIND, one.source)
    return Finding(OK, title)


def backups(found: ev.Backups) -> list[Finding]:
    """Report if the newest complete backup is too old, or if a backup schedule or a log backup has stopped."""
    if found.problem:
        title, advice = f"the backups in {found.root} cannot be listed", "correct --backups, or the access to it"
        return [Finding(WARNING, title, (found.problem,), advice, Kind.BACKUP_OLD, found.root)]
    findings = [_newest_backup_finding(found)]
    for last in found.series:
        is_old = last.age_s > found.max_age_s
        if last.has_log and (is_old or last.ended):
            findings.append(_stopped_log_finding(last))
        elif is_old and last.folder != found.newest:
            title = f"no backup has replaced {last.folder}, which is {duration(last.age_s)} old"
            advice = f"find out why the scheduled backup of this data has failed. {_GIVE_UP}"
            findings.append(Finding(WARNING, title, (), advice, Kind.BACKUP_OLD, last.folder))
    return findings


def _newest_backup_finding(found: ev.Backups) -> Finding:
    command = _command("backup", f"{found.root.rstrip('/')}/NAME")
    advice = f"run {command}, and find out why the scheduled backup has failed"
    if not found.newest:
        listed = (
            f"{plural(found.others, 'backup')}: empty, unfinished, damaged, partial, or of another store or keyspace"
        )
        title = f"there is no complete backup of this keyspace in {found.root}"
        return Finding(WARNING, title, (listed,) if found.others else (), advice, Kind.BACKUP_OLD, found.root)
    title = f"the newest backup is {duration(max(0.0, found.age_s))} old"
    if found.age_s > found.max_age_s:
        shown = (found.newest, f"the limit is {duration(found.max_age_s)}")
        return Finding(WARNING, title, shown, advice, Kind.BACKUP_OLD, found.root)
    return Finding(OK, title, (found.newest,))


def _stopped_log_finding(last: ev.SeriesEnd) -> Finding:
    title = f"the log in {last.folder} ended {duration(max(0.0, last.age_s))} ago"
    if last.ended:
        parent = last.folder.rpartition("/")[0]
        cure = f"begin a new log with {_command('backup', f'{parent}/NAME', '--follow')}"
    else:
        cure = f"run {_command('backup', last.folder, '--follow')} again"
    advice = f"{cure}, with the same options. {_GIVE_UP}"
    return Finding(WARNING, title, (last.ended,) if last.ended else (), advice, Kind.FOLLOWER_BEHIND, last.folder)
