"""The commands of all guides about backups work side by side in one bucket, for five weeks."""

import contextlib
import datetime
import os
import re
import shlex

import pytest

from pytikv.backup import backup, list_backups
from pytikv.backup.follow import steps
from tests.backup.following import restored, running
from tests.backup.running import command, cron_job_commands, follower_container, probe
from tests.support.paths import ROOT

pytestmark = pytest.mark.usefixtures("no_waits")

BUCKET = "s3://backups"
SOURCE = "tikv://pd1:2379/shop"


def shell_blocks(page, heading=None):
    text = (ROOT / "docs/howto" / page).read_text()
    if heading is not None:
        text = text.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return "".join(re.findall(r"```sh\n(.*?)```", text, re.DOTALL))


def commands_in(script):
    return [shlex.split(words) for words in re.findall(r"^ *pytikv (.*?)(?: &&)?$", script, re.MULTILINE)]


def script_of(day):
    script = shell_blocks("backup.md", "A nightly backup to S3").replace("$(date -u +%F)", str(day))
    return commands_in(script.replace("$folder", re.search(r'folder="(.*)"', script)[1]))


def log_folder(day):
    """Return the folder of the pod that starts in the week of `day`."""
    [folder] = [each["value"] for each in follower_container()["env"] if each["name"] == "FOLDER"]
    return folder.replace("$(POD)", f"{day:%G-W%V}")


def test_no_guide_prunes_the_backups_of_another():
    day = datetime.date(2026, 12, 25)
    [weekly] = commands_in(shell_blocks("point-in-time.md", "A new full backup each week"))
    for nightly in (script_of(day), cron_job_commands("pod")):
        made = {nightly[-1][1]: [nightly[0][1]], weekly[1]: [log_folder(day)]}
        assert len(made) == 2
        for root, own in made.items():
            assert [one for folders in made.values() for one in folders if one.startswith(f"{root}/")] == own


class Shop:
    """A store, and a folder that stands for the bucket."""

    def __init__(self, data, bucket):
        self.data, self.bucket, self.url = data, bucket, data.filled(txn=3, raw=3)

    def local(self, text):
        return text.replace(BUCKET, str(self.bucket)).replace(SOURCE, self.url)

    def run(self, commands, replacements=()):
        for words in commands:
            for old, new in dict(replacements).items():
                words = [word.replace(old, new) for word in words]
            command(*map(self.local, words), env={"PYTIKV_URL": self.url})

    def pass_a_day(self):
        for path in self.bucket.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                os.utime(path, (0, path.stat().st_mtime - 86_400))


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("nightly", [script_of, lambda day: cron_job_commands(str(day))], ids=["script", "CronJob"])
def test_five_weeks(data, tmp_path, monkeypatch, nightly):
    # The follower is idle most of the time, and would take turns with the commands.
    monkeypatch.setattr(steps, "WAIT_S", 0.1)
    shop, moments, follower = Shop(data, tmp_path / "bucket"), {}, None
    days = [datetime.date(2026, 11, 23) + datetime.timedelta(number) for number in range(35)]
    with contextlib.ExitStack() as stack:
        for day in days:
            if day.weekday() == 0:
                old, folder = follower, shop.local(log_folder(day))
                follower = stack.enter_context(running(backup, shop.url, folder, kind="txn"))
                probe(folder, code=0)
                if old is not None:
                    old.stop()
                shop.run(commands_in(shell_blocks("point-in-time.md", "A new full backup each week")))
            data.put(shop.url, {b"day": str(day).encode()})
            if day in days[7::3]:
                moments[day] = folder, follower.catch_up()
            # The guides keep 14 nightly backups, so a few more are enough to see them pruned.
            if day in (days[0], *days[-15:]):
                shop.run(nightly(day))
            shop.pass_a_day()
        shop.run(commands_in(shell_blocks("point-in-time.md", "Check the log")), {"week-52": f"{day:%G-W%V}"})
        follower.stop()

    found = list_backups(shop.bucket)
    assert {info.state for info in found} == {"complete"}
    assert [info.folder.rpartition("/")[2] for info in found if "raw" in info.kinds] == list(map(str, days[-14:]))
    assert [bool(info.ended) for info in found if info.until] == [True, True, True, False]
    for day in days[7::3]:
        assert restored(*moments[day])[b"day"] == str(day).encode()
    lost_cluster = commands_in(shell_blocks("restore.md", "A lost cluster"))
    shop.run(lost_cluster, {"tikv://new-pd:2379/shop": data.new()})
