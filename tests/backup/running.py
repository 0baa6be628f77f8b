"""Runs commands, interrupts backups and collects garbage, as an operator would."""

import shlex

import pytest
import yaml
from typer.testing import CliRunner

import pytikv
from pytikv.backup import backup
from pytikv.client.handover import connect_for_admin
from pytikv.client.txn.gc.barrier_names import StoredName
from tests.support.command_line import app_for
from tests.support.paths import ROOT


def command(*words, code=0, **options):
    """Run `pytikv` in this process, and check its exit code."""
    done = CliRunner().invoke(app_for(words[0]), list(map(str, words)), catch_exceptions=False, **options)
    assert done.exit_code == code, done.output
    return done


def interrupted_backup(url, folder, *, after=50, **options):
    """Leave an unfinished backup that has read so many pairs. Return its timestamp."""
    seen = []

    def stop(report):
        seen.append(report.ts)
        if report.pairs >= after:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        backup(url, folder, jobs=1, on_progress=stop, **options)
    return seen[0]


def contents(folder):
    """Return the bytes of all files below a folder, by their paths."""
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def cron_job_commands(pod_name):
    """Return the arguments of `pytikv` in the containers of the example CronJob, in the order in which they run."""
    job = yaml.safe_load((ROOT / "docs/examples/k8s/backup.yaml").read_text())["spec"]["jobTemplate"]
    pod = job["spec"]["template"]["spec"]
    # A container that was started again in its pod would find its folder used.
    assert pod["restartPolicy"] == "Never"
    found = []
    for container in [*pod["initContainers"], *pod["containers"]]:
        program, *words = container["command"]
        assert program == "pytikv"
        for variable in container.get("env", ()):
            if variable.get("valueFrom") == {"fieldRef": {"fieldPath": "metadata.name"}}:
                words = [word.replace(f"$({variable['name']})", pod_name) for word in words]
        assert not any("$" in word for word in words)
        found.append(words)
    return found


def follower_container():
    pod = yaml.safe_load((ROOT / "docs/examples/k8s/follow.yaml").read_text())["spec"]["template"]["spec"]
    [container] = pod["containers"]
    return container


def probe(folder, code):
    script = follower_container()["startupProbe"]["exec"]["command"][2]
    command(*shlex.split(script.replace("$FOLDER", str(folder)))[1:], code=code)


def collect(url, *, ignoring=None):
    """Collect all garbage, like a collector that does not respect the barrier `ignoring`."""
    with connect_for_admin(pytikv.TransactionClient, url) as db:
        if ignoring:
            db.delete_gc_barrier(StoredName(ignoring))
        # The safe point is a whole millisecond, which must lie after everything so far.
        began = db.current_timestamp()
        while (report := db.gc(life_time=0)).target <= began:
            pass
        return report
