"""The command `pytikv maintain`, and the page "Run in production"."""

import http.client
import json
import re
import shlex
import signal
import subprocess
import sys

import pytest
import yaml

import pytikv
from pytikv.model import Migrations, Table
from pytikv.tools.doctor import tables as doctor_tables
from pytikv.tools.monitoring.rules import ALERTS
from tests.project.docs.examples import blocks, write_titled_blocks
from tests.support.paths import ROOT
from tests.support.user_releases import edit_catalog
from tests.support.waiting import until
from tests.tools.maintain.faults import MODULE, PAST, old_barrier, stopped_restore

PAGE = ROOT / "docs" / "howto" / "production.md"
ONCE = ("maintain", "--once", "--tables", MODULE)


@pytest.mark.long
def test_once_collects_sweeps_and_reports(store):
    store.add_logins(range(3))
    old_barrier(store)
    done = store.run(*ONCE, "--json")
    events = {event["event"]: event for event in done.json_lines()}
    assert (done.code, events.keys()) == (0, {"turn", "gc", "sweep", "finding"})
    assert (events["sweep"]["deleted"], events["finding"]["kind"]) == (3, "gc_barrier")
    assert events["gc"]["safe_point"] == store.db.gc_state().gc_safe_point > 0
    assert "`pytikv gc --delete-barrier 'yearly report@DEFAULT'`" in store.run(*ONCE).err


def test_an_embedded_store(tables, run, tmp_path):
    url = f"embedded://:memory:{tmp_path.name}"
    with pytikv.TransactionClient.connect(url) as db:
        tables.logins.put(db, tables.Login(1, PAST))
        done = run(*ONCE, "--url", url)
    assert (done.code, done.err) == (0, "")
    assert "1 expired row deleted from table 'login'" in done.out


@pytest.mark.long
def test_a_failing_sweep_does_not_stop_the_other_duties(store):
    store.add_logins([1])
    # The index on the time is out of use.
    edit_catalog(store.db, store.tables.logins, lambda row: row["indexes"].update(until="missing"))
    done = store.run(*ONCE)
    assert (done.code, "safe point" in done.out) == (1, True)
    assert "these tasks have failed: sweep login" in done.err


@pytest.mark.long
def test_a_table_with_another_stored_expiry_is_reported_and_not_swept(store):
    without_expiry = Table("login", store.tables.Login, key="id", index=["until"])
    without_expiry.put(store.db, store.tables.Login(1, PAST))
    done = store.run(*ONCE)
    assert (done.code, without_expiry.select().count(store.db)) == (0, 1)
    assert "sweep login is skipped: " in done.out
    (finding,) = store.findings()
    assert "pytikv schema make initial --from-store" in str(finding)
    migrations = Migrations(store.folder / "migrations")
    for name, source in (("initial", store.db), ("expiry", None)):
        migrations.make([store.tables.logins], name, from_store=source)
        migrations.apply(store.db)
        migrations.finish(store.db)
    assert (store.findings(), "1 expired row deleted" in store.run(*ONCE).out) == ([], True)


@pytest.mark.long
def test_nothing_is_written_until_a_row_has_expired(store):
    store.add_logins([1], PAST.replace(year=2500))
    before = list(store.db.snapshot().scan())
    assert (store.run(*ONCE).code, list(store.db.snapshot().scan())) == (0, before)


@pytest.mark.long
def test_the_target_of_a_restore_gets_no_writes(store):
    assert "does not have this table yet" in store.run(*ONCE).out
    assert list(store.db.snapshot().scan(b"", None)) == []
    stopped_restore(store)
    store.monkeypatch.setattr(doctor_tables, "PILE", 1)
    store.add_logins([1])
    done = store.run(*ONCE)
    assert "sweep login is skipped: the database has an unfinished restore" in done.out
    assert "expired rows pile up in table 'login'; first let the restore" in done.err


@pytest.mark.parametrize(
    ("words", "code", "reason"),
    [
        ("--once --metrics 0", 2, "cannot be combined"),
        ("--metrics soon", 2, "must be a port"),
        ("--tables no_such_module", 2, "cannot be imported"),
        ("--backups=", 2, "is empty"),
        ("--life-time 9999999d", 2, "--life-time"),
        ("--url embedded:///no/such/store", 2, "there is no store"),
        ("--url {url}/nowhere", 2, "nowhere"),
    ],
)
def test_wrong_usage_ends_the_command(run, url, words, code, reason):
    done = run("maintain", *words.format(url=url).split())
    assert (done.code, reason in done.err) == (code, True), done.err


def get(address, path):
    connection = http.client.HTTPConnection(address, timeout=30)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def commands_of_the_page(*, once):
    """The test of the docs runs the other commands. These never end, or wait 100 s."""
    lines = [line for block in blocks(PAGE, "sh") for line in block.text.replace("\\\n", "").splitlines()]
    found = [shlex.split(line, comments=True)[1:] for line in lines if line.startswith("pytikv ")]
    assert {words[0] for words in found} == {"maintain"}
    return [words for words in found if ("--once" in words) == once]


@pytest.mark.long
@pytest.mark.process
def test_the_service_of_the_page_serves_its_endpoints_and_ends_on_sigterm(server, tmp_path):
    write_titled_blocks(PAGE, tmp_path)
    (words,) = commands_of_the_page(once=False)
    words = [word.replace("0.0.0.0:9464", "127.0.0.1:0") for word in words]
    command = [sys.executable, "-m", "pytikv", *words, "--url", server.url]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            address = process.stderr.readline().split("/")[2]
            until(lambda: get(address, "/ready")[0] == 200, 60)
            status, health = get(address, "/health")
            assert (status, json.loads(health)) == (200, {"active": True, "failing": {}})
            until(lambda: 'pytikv_maintain_finding{kind="backup_old"' in get(address, "/metrics")[1])
            assert get(address, "/other")[0] == 404
            # The collection is in its wait of 100 s.
            process.send_signal(signal.SIGTERM)
            _, errors = process.communicate(timeout=30)
            assert (process.returncode, "Traceback" in errors) == (0, False), errors
        finally:
            process.kill()
    assert server.server.pd.gc_states.barriers(0) == []


@pytest.mark.long
def test_the_cron_job_of_the_page(store):
    write_titled_blocks(PAGE, store.folder)
    (words,) = commands_of_the_page(once=True)
    done = store.run(*words)
    sys.modules.pop("tables")
    assert (done.code, "safe point" in done.out) == (0, True), done.err


def test_the_command_of_the_docker_example(store):
    service = yaml.safe_load((ROOT / "docs/examples/docker/compose.yaml").read_text())["services"]["maintain"]
    assert (ROOT / "docs/examples/docker" / service["build"]["context"] / service["build"]["dockerfile"]).is_file()
    *words, option, address = service["command"][1:]
    assert (option, address.rpartition(":")[2]) == ("--metrics", service["ports"][0].rpartition(":")[2])
    assert store.run(*(word.replace("tikv://pd0:2379", store.server.url) for word in words), "--once").code == 0


def test_the_page_explains_every_urgent_alert():
    rows = re.findall(r"^\| `(Tikv\w+)` \|", PAGE.read_text(), re.MULTILINE)
    assert sorted(rows) == sorted(alert.name for alert in ALERTS if alert.severity == "page")
