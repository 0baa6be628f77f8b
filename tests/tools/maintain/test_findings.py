"""`doctor` names each overdue task, `maintain` exports it, its alert fires, and the advised command ends it."""

import dataclasses
import datetime

import pytest

import pytikv
from pytikv import backup
from pytikv.client.txn.for_tables.access import core_of, runtime_of
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.client.txn.reads.scan import SnapshotScan
from pytikv.jobs.parts import Label
from pytikv.model import Table
from pytikv.model.storage import registry
from pytikv.model.upkeep.sweep_backlog import backlog
from pytikv.tools.doctor import tables as doctor_tables
from pytikv.tools.doctor.findings import Kind
from pytikv.tools.monitoring.rules import ALERTS, alert_rules_yaml
from tests.support.earlier_catalogs import remove_schema
from tests.support.promtool import PROMTOOL, run_unit_tests
from tests.support.table_parts import layout_of
from tests.tools.maintain.faults import (
    FAULTS,
    PAST,
    no_backup,
    old_barrier,
    stalled_job,
    stopped_restore,
)

FIRING = 'count by (alertname) (ALERTS{alertstate="firing",alertname!="TikvClientGone"})'


def kinds(findings):
    return [finding["kind"] for finding in findings]


def exported(metrics):
    return [kind for kind in Kind if metrics[f'pytikv_maintain_findings{{kind="{kind}",target="shop"}}']]


def check_alerts(folder, faulty, cured, alerts):
    """Let Prometheus' rule engine scrape the faulty store for 70 minutes, and then the cured one."""
    series = [
        {"series": name, "values": f"{f'{faulty[name]:f}x7' if name in faulty else '_x8'} {cured.get(name, 'stale')}"}
        for name in faulty.keys() | cured.keys()
    ]
    fired = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts]
    checks = [
        {"expr": FIRING, "eval_time": "0m", "exp_samples": []},
        {"expr": FIRING, "eval_time": "70m", "exp_samples": fired},
        {"expr": FIRING, "eval_time": "80m", "exp_samples": []},
    ]
    (folder / "recording.yml").write_text("groups: []")
    (folder / "alerts.yml").write_text(alert_rules_yaml())
    run_unit_tests(folder, [{"interval": "10m", "input_series": series, "promql_expr_test": checks}], every="10m")


@pytest.mark.long
@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_is_reported_until_the_advice_is_followed(store, name):
    fault = FAULTS[name]
    expected = [fault.kind] if fault.kind else []
    fault.plant(store)
    found, faulty = store.findings(), store.metrics()
    assert kinds(found) == exported(faulty) == expected
    assert kinds(store.findings(declared=False)) == (expected if fault.is_stored else [])

    fault.cure(store, found[0]["advice"] if found else "")
    cured = store.metrics()
    assert store.findings() == exported(cured) == []
    if PROMTOOL is not None:
        check_alerts(store.folder, faulty, cured, fault.alerts)


def test_every_kind_has_an_alert():
    assert [kind for kind in Kind if not any(kind in alert.expr for alert in ALERTS)] == []


@pytest.mark.long
def test_a_healthy_store_has_no_findings(store):
    assert store.findings() == []
    tables = store.tables
    tables.users.put(store.db, tables.User(1))
    tables.notes.put(store.db, tables.Note(1, 1))
    store.add_logins(range(5))
    assert store.findings() == store.findings(declared=False) == exported(store.metrics()) == []


@pytest.mark.tikv("8.5")
def test_an_old_pd_lists_its_barriers_too(store):
    old_barrier(store)
    assert [finding["subject"] for finding in store.findings()] == ["yearly report@DEFAULT"]


@pytest.mark.long
def test_a_barrier_of_a_keyspace_with_its_own_safe_points_is_named_once(store):
    store.server.server.pd.create_keyspace("own", {"gc_management_type": "keyspace_level"})
    with type(store.db).connect(f"{store.server.url}/own") as own:
        old_barrier(dataclasses.replace(store, db=own))
    (finding,) = store.findings()
    assert "with the URL of keyspace" in finding["advice"]
    words = ("gc", "--delete-barrier", "yearly report@own", "--yes")
    assert "is still there" in store.run(*words).err
    assert store.run(*words, "--url", f"{store.server.url}/own").code == 0
    assert store.findings() == []


def test_a_barrier_of_an_earlier_release_is_deleted_by_its_plain_name(store):
    old_barrier(store)
    store.db.set_gc_barrier(StoredName("yearly report"), store.db.current_timestamp(), 60)
    assert [store.run("gc", "--delete-barrier", "yearly report", "--yes").code for _ in range(2)] == [0, 1]
    assert kinds(store.findings()) == ["gc_barrier"]


def test_a_barrier_is_deleted_only_with_its_name_and_a_confirmation(store):
    old_barrier(store)
    assert "there is no barrier 'yearly'" in store.run("gc", "--delete-barrier", "yearly", "--yes").err
    assert "add --yes" in store.run("gc", "--delete-barrier", "yearly report@DEFAULT").err
    assert "as in 'yearly report@DEFAULT'" in store.run("gc", "--delete-barrier", "yearly report", "--yes").err
    assert kinds(store.findings()) == ["gc_barrier"]


def test_a_table_of_an_earlier_version_is_reported_only_if_its_class_cannot_write_it(store):
    tables = store.tables
    tables.users.put(store.db, tables.User(1))
    remove_schema(store.db, tables.users)
    assert store.findings() == []

    store.monkeypatch.setattr(registry, "_registered", {})
    notes = Table("note", tables.Note, key=("user", "id"))
    store.db.run(lambda txn: txn.delete(notes.schema.place.catalog_key))
    with pytikv.connect(store.server.url) as other:
        notes.put(other, tables.Note(1, 1))
    remove_schema(store.db, notes)
    before = list(store.db.snapshot().scan())
    (finding,) = store.findings()
    assert (finding["kind"], "pytikv schema make" in str(finding)) == ("table_mismatch", True)
    assert list(store.db.snapshot().scan()) == before


@pytest.mark.long
def test_a_stalled_restore_is_not_reported_as_a_job_too(store):
    stopped_restore(store)
    stalled_job(store, Label("restore:1", "restore"))
    assert kinds(store.findings()) == ["restore_stalled"]


def test_a_declaration_that_does_not_fit_hides_no_other_table(store):
    store.monkeypatch.setattr(doctor_tables, "PILE", 3)
    # One program cannot declare both forms of the table.
    store.monkeypatch.setattr(registry, "_registered", {})
    Table("user", store.tables.User, key="city").put(store.db, store.tables.User(1))
    store.add_logins(range(3))
    assert kinds(store.findings()) == ["table_mismatch", "expired_rows"]


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"keys": "text"}, {"prefix": b"\x01/"}], ids=str)
def test_a_table_that_the_module_lacks_is_examined_whatever_other_data_there_is(store, options):
    store.monkeypatch.setattr(doctor_tables, "PILE", 3)
    store.monkeypatch.setattr(doctor_tables, "_OTHER_KEYS", 2)
    store.db.run(lambda txn: [txn.put(b"a%d" % number, b"") for number in range(5)])
    store.add_logins([1], None)
    tokens = Table("token", store.tables.Login, key="id", expires="until", **options)
    tokens.put_many(store.db, [store.tables.Login(number, PAST) for number in range(3)])
    (finding,) = store.findings()
    assert "`pytikv table sweep token --tables MODULE`" in finding["advice"]


@pytest.mark.long
def test_only_a_backup_of_the_whole_keyspace_counts(store):
    no_backup(store)
    root, url = store.folder / "backups", store.server.url
    store.server.server.pd.create_keyspace("other", {})
    for each in (url, f"{url}/other"):
        with pytikv.RawClient.connect(each) as kv, type(store.db).connect(each) as db:
            kv.put(b"key", b"value")
            db.run(lambda txn: txn.put(b"key", b"value"))
    backup.backup(f"{url}/other", root / "keyspace")
    backup.backup(url, root / "prefix", prefix=b"k")
    backup.backup(url, root / "raw", kind="raw")
    assert kinds(store.findings()) == ["backup_old"]
    backup.backup(url, root / "whole")
    assert store.findings() == []


def test_a_broken_module_in_the_environment_does_not_stop_the_doctor(run):
    memory = ("doctor", "--url", "embedded://:memory:")
    done = run(*memory, env={"PYTIKV_TABLES": "no_such_module"})
    assert ("cannot be imported" in done.err, "Tables" in done.out) == (True, True)
    assert run(*memory, "--tables", "no_such_module").code == 2
    assert "needs --backups" in run(*memory, "--backup-age", "1h").err


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"shards": 4}, {"keys": "text"}, {"prefix": b"p/"}], ids=str)
def test_overdue_rows_are_counted_up_to_a_limit(store, options):
    db, login = store.db, store.tables.Login
    table = Table("visit", login, key="id", expires="until", **options)

    def overdue(limit=100):
        now = db.current_timestamp()
        counts = [
            runtime_of(db).run(backlog(core_of(db).snapshot(now), layout_of(one), now, grace_s=3600, limit=limit)).rows
            for one in (table, Table.reflect(db, "visit", prefix=table.schema.prefix))
        ]
        assert counts[0] == counts[1]
        return counts[0]

    lately = datetime.datetime.now(datetime.UTC) - datetime.timedelta(minutes=5)
    times = [PAST] * 6 + [lately] * 2 + [None, PAST.replace(year=2500)]
    table.put_many(db, [login(number, until) for number, until in enumerate(times)])
    assert (overdue(), overdue(limit=3)) == (8, 3)
    table.sweep(db)
    assert overdue() == 0

    # With regular sweeps, a row is not overdue soon after its time.
    table.put_many(db, [login(20, PAST), login(21, PAST), login(22, lately)])
    assert overdue() == 2
    table.put(db, login(21, None))
    assert overdue() == 1


@pytest.mark.long
def test_the_cost_does_not_grow_with_the_rows(store):
    store.monkeypatch.setattr(doctor_tables, "PILE", 10)
    costs, undeclared = [], Table("account", store.tables.User, key="id", keys="text")
    for ids in (range(200), range(200, 1200)):
        undeclared.put_many(store.db, map(store.tables.User, ids))
        store.add_logins(ids)
        store.tables.users.put_many(store.db, map(store.tables.User, ids))
        costs.append(pairs_read(store))
    assert costs[0] == costs[1] > 0


def pairs_read(store):
    read = []
    next_page = SnapshotScan.next_page

    async def counting(scan):
        page = await next_page(scan)
        read.extend(page)
        return page

    with store.monkeypatch.context() as patch:
        patch.setattr(SnapshotScan, "next_page", counting)
        assert kinds(store.findings()) == kinds(store.findings(declared=False)) == ["expired_rows"]
    return len(read)
