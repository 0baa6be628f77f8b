"""What `backup`, `verify` and their guide tell the operator to do works, with API v1 and v2."""

import dataclasses
import json
import re
import tomllib

import pyrage
import pytest

import pytikv
from pytikv.backup import backup, list_backups, restore, verify
from pytikv.backup.job import Amount, time_left
from pytikv.client.handover import connect_for_admin
from pytikv.client.txn.gc.visibility import Visibility
from tests.backup.running import collect, command, cron_job_commands, interrupted_backup
from tests.support.paths import ROOT

pytestmark = pytest.mark.usefixtures("small_parts")

KEY = pyrage.x25519.Identity.generate()


@dataclasses.dataclass
class Shop:
    """A store with transactional data, and a folder for its backup."""

    data: object
    query: str
    url: str
    folder: object

    def backup(self, *words, folder=None, code=0):
        return command("backup", folder or self.folder, "--url", self.url, "--kind", "txn", *words, code=code)

    def refusal(self, *words):
        return self.backup(*words, code=1).stderr

    def interrupt(self, **options):
        return interrupted_backup(self.url, self.folder, kind="txn", **options)

    def check(self, folder=None):
        """Restore the backup, which must hold what the store has now."""
        target = self.data.new(self.query)
        restore(folder or self.folder, target)
        assert self.data.txn(target).items() >= self.data.txn(self.url).items()
        verify(folder or self.folder, self.url)


def only(version):
    """For advice about folders, which does not depend on the store."""
    return pytest.mark.parametrize("shop", [version], indirect=True)


@pytest.fixture(params=["v1", "v2"])
def shop(request, data, folder, monkeypatch):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    query = "?api_version=1" if request.param == "v1" else ""
    return Shop(data, query, data.filled(data.new(query), txn=80, raw=0), folder)


def test_run_the_same_command_again(shop):
    shop.interrupt()
    assert "is unfinished" in command("verify", shop.folder, code=1).stderr
    assert "continued an interrupted run" in shop.backup().stdout
    shop.check()


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("shop", "obstacle"), [("v1", "backup"), ("v2", "file")], indirect=["shop"])
def test_use_a_new_folder(shop, tmp_path, obstacle):
    shop.backup()
    if obstacle == "file":
        (shop.folder / "manifest.json").rename(shop.folder / "notes.txt")
    assert re.search("use a new (or empty )?folder", shop.refusal())
    (tmp_path / "empty").mkdir()
    for name in ("new", "empty"):
        shop.backup(folder=tmp_path / name)
        shop.check(tmp_path / name)


@pytest.mark.parametrize(
    ("shop", "obstacle"),
    [("v1", "other store"), ("v2", "other range"), ("v1", "encrypted"), ("v2", "damaged plan"), ("v2", "collected")],
    indirect=["shop"],
)
def test_start_over(shop, obstacle):
    if obstacle == "other store":
        interrupted_backup(shop.data.filled(txn=60, raw=1), shop.folder)
    else:
        options = {"other range": {"prefix": b"key"}, "encrypted": {"encrypt_to": str(KEY.to_public())}}
        ts = shop.interrupt(**options.get(obstacle, {}))
    if obstacle == "damaged plan":
        (shop.folder / "backup-plan.json").write_text("")
    elif obstacle == "collected":
        collect(shop.url, ignoring=f"pytikv-backup-{ts}")
    assert "--start-over" in shop.refusal()
    shop.backup("--start-over")
    shop.check()


@only("v2")
def test_start_over_with_encryption_leaves_no_readable_part(shop):
    shop.interrupt()
    words = ["--encrypt-to", KEY.to_public()]
    assert "holds an unencrypted unfinished backup" in shop.refusal(*words)
    shop.backup(*words, "--start-over")
    assert not list(shop.folder.glob("*.zst"))
    command("verify", shop.folder, "--against", shop.url, "--identity", KEY)


@only("v1")
def test_continue_it_with_its_moment(shop):
    shop.interrupt()
    [ts] = re.findall(r"continue it with --at (\d+)", shop.refusal("--at", "0.5s"))
    assert "continued an interrupted run" in shop.backup("--at", ts).stdout
    shop.check()


@pytest.mark.parametrize(("shop", "has_begun"), [("v2", False), ("v1", True)], indirect=["shop"])
def test_choose_the_oldest_moment_that_is_left(shop, has_begun):
    with pytikv.TransactionClient.connect(shop.url) as db:
        ts = shop.interrupt() if has_begun else db.current_timestamp()
    collect(shop.url, ignoring=f"pytikv-backup-{ts}")
    message = shop.refusal("--at", ts)
    [oldest] = re.findall(r"the oldest moment that is left is (\d+)", message)
    shop.backup("--at", oldest, *re.findall("--start-over", message))
    shop.check()


@pytest.mark.long(on_tikv=True)
def test_finish_the_restore_first_and_choose_another_moment(shop, tmp_path):
    shop.backup(folder=tmp_path / "first")
    shop.url = shop.data.new(shop.query)
    with pytest.raises(KeyboardInterrupt):
        restore(tmp_path / "first", shop.url, on_progress=shop.data.stop_after(20))
    assert "run that restore again to finish it" in shop.refusal()
    with connect_for_admin(pytikv.TransactionClient, shop.url) as db:
        during = db.current_timestamp()
        restore(tmp_path / "first", shop.url)
        assert "choose an earlier or a later moment" in shop.refusal("--at", during)
        shop.backup("--at", db.current_timestamp())
    assert verify(shop.folder, shop.url).pairs == 82


def test_compare_as_of_the_timestamp(shop):
    shop.backup()
    shop.data.put(shop.url, {b"key_0001": b"changed"})
    command("verify", shop.folder, "--against", shop.url, code=1)
    command("verify", shop.folder, "--against", shop.url, "--same-ts")


@pytest.mark.parametrize(
    ("query", "held"), [("?api_version=1", "txn"), ("?api_version=1", "raw"), ("?api_version=1&ttl=on", "raw")]
)
def test_name_the_kind_with_api_v1(data, tmp_path, query, held):
    other = "raw" if held == "txn" else "txn"
    url = data.filled(data.new(query), **{held: 5, other: 0})
    assert "name the kind, txn or raw" in command("backup", tmp_path / "x", "--url", url, code=2).stderr
    if "ttl" not in query:
        refused = command("backup", tmp_path / "x", "--url", url, "--kind", other, code=1)
        assert f"use the kind {held}" in refused.stderr
    for kind in (held, "auto"):
        command("backup", tmp_path / kind, "--url", url, "--kind", kind)
        assert verify(tmp_path / kind, url).pairs == len(getattr(data, held)(url))


def test_name_one_kind_to_compare_with_api_v1(data, folder):
    backup(data.filled(txn=5, raw=5), folder)
    store = data.filled(data.new("?api_version=1"), txn=5, raw=0)
    assert "name one kind" in command("verify", folder, "--against", store, code=1).stderr
    command("verify", folder, "--against", store, "--kind", "txn")


def test_pass_the_open_client_of_a_private_store(folder):
    with pytest.raises(pytikv.InvalidArgument, match="pass the open client"):
        backup("embedded://:memory:", folder)
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        db.run(lambda txn: txn.put(b"k", b"v"))
        assert backup(db, folder).pairs == 1


def test_the_extras_that_messages_name_exist():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    source = "".join(path.read_text() for path in (ROOT / "src/pytikv/backup").rglob("*.py"))
    assert set(re.findall(r'pip install "pytikv\[(\w+)\]"', source)) == {"backup", "s3", "age"} <= set(extras)


def test_a_backup_of_nothing_says_so(shop, tmp_path, caplog):
    assert shop.backup("--prefix", "typo").stderr.startswith(f"warning: THE BACKUP IN {shop.folder} IS EMPTY")
    done = shop.backup("--prefix", "typo", "--json", folder=tmp_path / "json")
    assert "IS EMPTY" in json.loads(done.stderr)["warning"]
    caplog.clear()
    backup(shop.url, tmp_path / "python", kind="txn", prefix=b"typo")
    assert [(record.name, record.levelname) for record in caplog.records] == [("pytikv.backup", "WARNING")]


@pytest.mark.long(on_tikv=True)
def test_the_cron_job_works_as_written_and_fails_for_an_empty_store(shop, tmp_path):
    def night(pod, url, last_code):
        steps = cron_job_commands(pod)
        for words in steps:
            words = [word.replace("s3://backups", str(tmp_path)) for word in words]
            command(*words, env={"PYTIKV_URL": url}, code=last_code if words[0] == "backups" else 0)

    night("empty", shop.data.new(shop.query), 1)
    if not shop.query:
        shop.data.filled(shop.url, txn=0)
    interrupted_backup(shop.url, tmp_path / "shop" / "nightly" / "evicted", kind="auto")
    night("second", shop.url, 0)
    shop.check(tmp_path / "shop" / "nightly" / "second")
    assert list_backups(tmp_path)[-1].pairs == (82 if shop.query else 142)


@pytest.mark.parametrize(
    ("done", "least", "most", "expected"),
    [
        ((100, 10_000), (400, 40_000), (400, 40_000), 30),
        ((100, 10_000), (390, 39_000), (410, 41_000), 30),
        ((400, 40_000), (400, 40_000), (400, 40_000), 0),
        pytest.param((0, 0), (0, 0), (0, 0), None, id="nothing done"),
        pytest.param((1, 100), (10**6, 10**8), (10**6, 10**8), None, id="only the first request"),
        pytest.param((1000, 10**4), (1100, 10**9), (1100, 10**9), None, id="large values follow"),
        pytest.param((90, 9 * 10**8), (10**6, 10**9), (10**6, 10**9), None, id="small values follow"),
        pytest.param((100, 10_000), (0, 0), (4000, 400_000), None, id="a piece of one part"),
    ],
)
def test_the_time_left_is_right_or_missing(done, least, most, expected):
    assert time_left(10, Amount(*done), Amount(*least), Amount(*most)) == expected
