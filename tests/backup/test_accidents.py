"""The commands of the guide to restores, on servers."""

import re
import shlex

import pytest

import pytikv
from pytikv.backup import restore, unfinished
from pytikv.model import Sequence
from tests.backup.members import ROWS, Member, assert_whole, declare, fill, rows_of
from tests.support.command_results import run, succeeds
from tests.support.damaged_backups import damage
from tests.support.paths import ROOT

pytestmark = [pytest.mark.process, pytest.mark.usefixtures("small_parts")]

GUIDE = "".join((ROOT / "docs" / page).read_text() for page in ("howto/restore.md", "reference/backup.md"))


@pytest.fixture(params=["served v1", "served v2"])
def place(request, new_place, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.2)
    place = new_place(request.param)
    monkeypatch.setenv("PYTIKV_URL", place.url)
    return place


@pytest.fixture
def db(place):
    with place.connect() as client:
        yield client


def commands(heading, replacements=()):
    """Return the commands in a section of the guide, without the word `pytikv`."""
    section = GUIDE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    text = "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL))
    for old, new in dict(replacements).items():
        text = text.replace(old, str(new))
    return [shlex.split(line)[1:] for line in text.splitlines()]


@pytest.mark.long(on_tikv=True)
def test_a_wrong_delete(db):
    users = fill(db, declare("user"))
    save, beside, replace = commands("A wrong delete", {"10m": db.current_timestamp()})
    db.run(users.delete, 7)
    db.run(users.insert, Member(100, "later@example.org"))
    succeeds(*save, "--kind", "txn")
    succeeds(*beside)
    assert_whole(db, declare("user_before"))
    assert len(rows_of(db, users)) == len(ROWS)
    succeeds(*replace, "--yes")
    assert_whole(db, users)


@pytest.mark.long(on_tikv=True)
def test_a_lost_cluster(data, place, db, tmp_path):
    old = data.filled(txn=40, raw=0)
    with pytikv.TransactionClient.connect(old) as lost:
        users = fill(lost, declare("user"))
        succeeds("backup", "shop/nightly/2026-12-25", "--url", old, "--kind", "txn")
        known = Sequence("orders").next_many(lost, 500)
    with pytest.raises(KeyboardInterrupt):
        restore("shop/nightly/2026-12-25", place.url, on_progress=data.stop_after(60))
    assert len(unfinished(place.url)) == 1
    succeeds("restore", "shop/nightly/2026-12-25", "--start-over", "--prefix", "key_")
    succeeds("txn", "delete-prefix", "key_", "--yes")
    for words in commands("A lost cluster", {"s3://backups/": "", "tikv://new-pd:2379/shop": place.url}):
        succeeds(*words)
    assert_whole(db, users)
    Sequence("orders").advance(db, max(known))
    assert Sequence("orders").next(db) > max(known)


def test_a_damaged_backup(data, db, tmp_path):
    old = data.new()
    with pytikv.TransactionClient.connect(old) as lost:
        users = fill(lost, declare("user"), [Member(n, f"{n}@example.org") for n in range(50)])
    for folder in ("older", "nightly"):
        succeeds("backup", folder, "--url", old, "--kind", "txn")
    damage(sorted((tmp_path / "nightly").glob("*.zst"))[2])
    words = commands("A damaged backup")[0]
    done = run(*words)
    assert (done.exit_code, done.stderr) == (1, "error: the restore has finished without 1 damaged part\n")
    assert re.search(
        r"^lost: the transactional keys from .* below .*\ntable user has lost keys", done.stdout, re.MULTILINE
    )
    assert not users.check(db).is_sound
    succeeds("restore", "older", *re.search(r"--table user --replace", done.stdout)[0].split(), "--yes")
    assert users.check(db).is_sound
    assert len(rows_of(db, users)) == 50
