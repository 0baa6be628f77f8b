"""The duties that can be forgotten, each with a function that plants its fault in a real store."""

import asyncio
import dataclasses
import datetime
import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from pytikv import backup
from pytikv.client.base import client_config
from pytikv.client.txn.admin.followers import NOTE_PREFIX
from pytikv.client.txn.for_tables.access import core_of, runtime_of
from pytikv.jobs.ledgers import State
from pytikv.jobs.parts import JobPart, Label, Record
from pytikv.jobs.stored import StoreLedger
from pytikv.model import Table
from pytikv.rt.aio import AioRuntime
from pytikv.tools.cli.duty_flags import DutyFlags
from pytikv.tools.doctor import examine, maintenance_rules
from pytikv.tools.maintain.endpoints import Collector
from pytikv.tools.maintain.maintainer import MaintenancePlan, Turn, maintain_once
from pytikv.tools.maintain.status import Status
from pytikv.types import Timestamp

DAY_S = 86_400
PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
BACKFILL = Label("slugs", "backfill", "table user")
MODULE = "maintained_tables"
TABLES = """
import dataclasses, datetime
from pytikv.model import Ref, Table

@dataclasses.dataclass
class User:
    id: int
    city: str = "Oslo"

@dataclasses.dataclass
class Note:
    user: int
    id: int

@dataclasses.dataclass
class Login:
    id: int
    until: datetime.datetime | None

users = Table("user", User, key="id", index=["city"])
notes = Table("note", Note, key=("user", "id"), refs={"user": Ref(users)})
logins = Table("login", Login, key="id", expires="until")
"""


class Interrupted(Exception):
    """Ends a job half-way."""


def interrupt(*_):
    raise Interrupted


@dataclasses.dataclass
class Store:
    """A store, and the options with which `doctor` and `maintain` look at it."""

    server: Any
    db: Any
    tables: Any
    run: Any
    folder: Path
    monkeypatch: pytest.MonkeyPatch
    flags: DutyFlags = dataclasses.field(default_factory=lambda: DutyFlags(tables=MODULE))

    def findings(self, *, declared=True):
        """Return the overdue tasks that `doctor` prints. Its other checks are left out, to save time."""
        words = ["--tables", self.flags.tables] if declared else []
        words += ["--backups", self.flags.backups] if self.flags.backups else []
        self.monkeypatch.setattr(examine, "CHECKS", [check for check in examine.CHECKS if check.is_maintenance])
        done = self.run("doctor", "--json", "--timeout", "300", *words)
        found = [finding for check in done.json()["checks"] for finding in check["findings"] if finding["kind"]]
        assert bool(done.code) == bool(found), done.out
        return found

    def metrics(self):
        """Return the value of each series of a copy of `maintain` that stands by, and so cures nothing."""

        async def is_taken(_):
            return False

        async def look():
            rt = AioRuntime()
            try:
                await maintain_once(
                    rt, MaintenancePlan(*client_config(self.server.url, {}), self.flags.scope()), status
                )
            finally:
                await rt.close()

        status, registry = Status("shop", lambda _: None), CollectorRegistry()
        with self.monkeypatch.context() as patch:
            patch.setattr(Turn, "take", is_taken)
            asyncio.run(look())
        registry.register(Collector(status))
        lines = [line for line in generate_latest(registry).decode().splitlines() if not line.startswith("#")]
        return {series: float(value) for series, _, value in (line.rpartition(" ") for line in lines)}

    def follow(self, advice, which=0):
        """Run one of the commands in an advice."""
        words = shlex.split(re.findall(r"`pytikv ([^`]+)`", advice)[which])
        words = [MODULE if word == "MODULE" else word for word in words]
        done = self.run(*words, *(["--yes"] if {"--delete-barrier", "cancel"} & set(words) else []))
        assert done.code == 0, done.err

    def add_logins(self, ids, until=PAST):
        self.tables.logins.put_many(self.db, [self.tables.Login(number, until) for number in ids])


def follow_first(store, advice):
    store.follow(advice)


def follow_last(store, advice):
    store.follow(advice, -1)


@dataclasses.dataclass(frozen=True)
class Fault:
    """`cure` gets the advice of the finding. `is_stored`: whether the fault shows without the declarations."""

    plant: Callable[[Store], object]
    kind: str | None
    alerts: tuple[str, ...]
    cure: Callable[[Store, str], object] = follow_first
    is_stored: bool = True


def old_safe_point(store):
    store.db.gc(life_time=3 * DAY_S)


def old_barrier(store):
    moment = int(store.db.current_timestamp()) - Timestamp.compose(3 * DAY_S * 1000)
    store.db.set_gc_barrier("yearly report", moment, ttl=30 * DAY_S)


def disk_with(percent_free):
    def plant(store, advice=""):
        statistics = store.server.server.pd.stores.all()[0].stats
        statistics.capacity, statistics.available = 100 << 30, percent_free << 30
        # The store's own reports would replace these figures.
        store.monkeypatch.setattr(type(store.server.server.pd.stores), "heartbeat", lambda *_: None, raising=True)

    return plant


def expired_rows(store):
    store.add_logins(range(1000))


def expired_rows_behind_a_sweep(store):
    store.add_logins([-1])
    store.tables.logins.sweep(store.db)
    expired_rows(store)


def half_built_index(store):
    user = store.tables.User
    Table("user", user, key="id").put_many(store.db, map(user, range(6)))
    with pytest.raises(Interrupted):
        store.tables.users.build_index(store.db, "city", batch=2, on_progress=interrupt)


def unchecked_reference(store):
    tables = store.tables
    tables.users.put(store.db, tables.User(1))
    tables.notes.put(store.db, tables.Note(1, 1))
    backup.backup(store.db, store.folder / "saved")
    backup.restore(store.folder / "saved", store.db, tables=["user"], replace=True)


def follow_all(store, advice):
    (store.folder / "pyproject.toml").write_text('[tool.pytikv]\nfolder = "migrations"')
    for which in range(advice.count("`pytikv ")):
        store.follow(advice, which)


def stalled_job(store, label=BACKFILL):
    ledger = StoreLedger(core_of(store.db), label, "")
    runtime_of(store.db).run(ledger.begin(State(Record(label), [JobPart(0)]), None))
    store.monkeypatch.setattr(maintenance_rules, "_STALLED_S", -1.0)


def stopped_restore(store):
    source, folder = f"embedded://:memory:{store.folder.name}", store.folder / "saved"
    with type(store.db).connect(source) as db:
        db.run(lambda txn: txn.put(b"key", b"value"))
        backup.backup(db, folder)

    def fail_once_begun(report):
        if backup.unfinished(store.db):
            interrupt()

    with pytest.raises(Interrupted):
        backup.restore(folder, store.server.url, on_progress=fail_once_begun)


def stopped_follower(store):
    options = backup.Follow()
    options.stop()
    backup.backup(store.server.url, store.folder / "log", kind="txn", follow=options)
    store.monkeypatch.setattr(maintenance_rules, "_LAG_S", -1.0)


def no_backup(store):
    store.add_logins([1], None)
    store.flags = dataclasses.replace(store.flags, backups=str(store.folder / "backups"))


def unreadable_backups(store):
    no_backup(store)
    backup.backup(store.db, store.folder / "away" / "1")
    (store.folder / "backups").symlink_to(store.folder / "backups")


def mend_the_folder(store, advice):
    (store.folder / "backups").unlink()
    (store.folder / "away").rename(store.folder / "backups")


def foreign_backup(store):
    no_backup(store)
    with type(store.db).connect("embedded://:memory:") as other:
        other.run(lambda txn: txn.put(b"key", b"value"))
        backup.backup(other, store.folder / "backups" / "other")


def catch_up(function, source, target, **options):
    follow = backup.Follow()
    follow.stop()
    return function(source, target, kind="txn", follow=follow, **options)


def ended_log(store):
    no_backup(store)
    catch_up(backup.backup, store.server.url, store.folder / "backups" / "logs" / "1")
    store.db.unsafe_destroy_range(b"a", b"b")
    with pytest.raises(backup.ChangesLost):
        catch_up(backup.backup, store.server.url, store.folder / "backups" / "logs" / "1")
    backup.backup(store.db, store.folder / "backups" / "nightly" / "1")


def begin_a_log(store, advice):
    _, folder, option = shlex.split(re.findall(r"`pytikv ([^`]+)`", advice)[0])
    assert option == "--follow"
    catch_up(backup.backup, store.server.url, folder)


def broken_note(store):
    store.db.run(lambda txn: txn.put(NOTE_PREFIX + b"0", b"?"))


def delete_the_note(store, advice):
    store.db.run(lambda txn: txn.delete(NOTE_PREFIX + b"0"))


FAULTS = {
    "barrier": Fault(old_barrier, "gc_barrier", ("TikvGcBarrierOld",)),
    "expired rows": Fault(expired_rows, "expired_rows", ("TikvExpiredRowsPileUp",)),
    "late expired rows": Fault(expired_rows_behind_a_sweep, "expired_rows", ("TikvExpiredRowsPileUp",)),
    "safe point": Fault(old_safe_point, "gc_behind", ("TikvGcBehind",), follow_last),
    "filling disk": Fault(disk_with(15), "disk_filling", ("TikvDiskFilling",), disk_with(50)),
    "full disk": Fault(disk_with(3), "disk_filling", ("TikvDiskFilling", "TikvDiskAlmostFull"), disk_with(50)),
    "index": Fault(half_built_index, "index_not_ready", ("TikvTableNotReady",)),
    "reference": Fault(unchecked_reference, "reference_not_ready", ("TikvTableNotReady",), follow_all),
    "job": Fault(stalled_job, "job_stalled", ("TikvJobStalled",)),
    "restore": Fault(stopped_restore, "restore_stalled", ("TikvRestoreStalled",)),
    "follower": Fault(stopped_follower, "follower_behind", ("TikvFollowerStalled",), follow_last),
    "backup": Fault(no_backup, "backup_old", ("TikvBackupOld",)),
    "foreign backup": Fault(foreign_backup, "backup_old", ("TikvBackupOld",)),
    "unreadable backups": Fault(unreadable_backups, "backup_old", ("TikvBackupOld",), mend_the_folder),
    "ended log": Fault(ended_log, "follower_behind", ("TikvFollowerStalled",), begin_a_log),
    "failing check": Fault(broken_note, None, ("TikvMaintainFailing",), delete_the_note),
}
