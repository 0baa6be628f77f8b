"""Damaged or forged backups, wrong folders and wrong targets get a clear error."""

import hashlib
import json
import shutil
import time
import traceback
import tracemalloc

import msgspec
import pytest
import zstandard

import pytikv
from pytikv.backup import BackupDamaged, BackupError, VerifyFailed, backup, copy, restore, unfinished, verify
from pytikv.backup.markers import MARKER_PREFIX
from tests.backup.conftest import Data, make_parts_small
from tests.support.damaged_backups import forge

pytestmark = pytest.mark.usefixtures("small_parts")


@pytest.fixture(scope="module")
def sound_backup(tmp_path_factory):
    folder, url = tmp_path_factory.mktemp("sound"), "embedded://:memory:refusals"
    with pytest.MonkeyPatch.context() as patch, pytikv.RawClient.connect(url):
        make_parts_small(patch)
        backup(Data(new_place=None).filled(url), folder)
    return folder


@pytest.fixture
def saved(sound_backup, folder):
    return shutil.copytree(sound_backup, folder)


def forge_part(folder, contents):
    """Replace the first part, and give it a valid hash."""
    sha256 = hashlib.sha256(contents).hexdigest()
    name = f"txn-000000-000000-{sha256[:16]}.zst"
    (folder / name).write_bytes(contents)
    forge(folder, lambda content: content["parts"][0].update(file=name, sha256=sha256, size=len(contents)))


def refused(data, folder, message):
    """Check that neither `verify` nor `restore` accepts a backup. Return the target of the restore."""
    with pytest.raises(BackupError, match=message):
        verify(folder)
    target = data.new()
    with pytest.raises(BackupError, match=message):
        restore(folder, target, jobs=1)
    return target


@pytest.mark.long(on_tikv=True)
def test_a_flipped_bit_in_a_part(data, saved):
    part = sorted(saved.glob("txn-*"))[1]
    good = part.read_bytes()
    part.write_bytes(good[:50] + bytes([good[50] ^ 1]) + good[51:])
    target = refused(data, saved, f"{part.name} is damaged: its SHA-256 is wrong")
    first = json.loads((saved / "manifest.json").read_bytes())["content"]["parts"][0]
    assert sum(not key.startswith(MARKER_PREFIX) for key in data.txn(target)) == first["pairs"]
    part.write_bytes(good)
    assert restore(saved, target).continued
    verify(saved, target)


def test_missing_parts_are_all_named_and_nothing_is_written(data, saved):
    gone = sorted(saved.glob("txn-*"))[2:4]
    for part in gone:
        part.unlink()
    assert data.both(refused(data, saved, r"\.zst is missing")) == ({}, {})
    with pytest.raises(VerifyFailed) as caught:
        verify(saved)
    assert sorted(caught.value.problems) == [f"{saved}/{part.name} is missing" for part in gone]


@pytest.mark.long
def test_a_manifest_with_a_flipped_bit_or_cut_anywhere(saved):
    manifest = saved / "manifest.json"
    good = manifest.read_bytes().rstrip()
    for at in [*range(100), *range(100, len(good), 23)]:
        for bad in (good[:at], good[:at] + bytes([good[at] ^ 1 << at % 8]) + good[at + 1 :]):
            manifest.write_bytes(bad)
            with pytest.raises(BackupError, match=r"manifest\.json (is damaged|has format)"):
                verify(saved)


def test_a_newer_format(data, saved):
    (saved / "manifest.json").write_text('{"format": 3, "anything": "else"}')
    refused(data, saved, "has format 3, but this pytikv reads formats up to 2: upgrade")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda content: content["parts"].pop(0), "no part holds the transactional keys below"),
        (lambda content: content["parts"].pop(2), "no part holds the transactional keys from .* below"),
        (lambda content: content["parts"].pop(), "no part holds the raw keys from"),
        (lambda content: content["parts"].insert(1, content["parts"][0]), "overlaps another part"),
        (lambda content: content["parts"][0].update(pairs=1), "not what the manifest describes"),
        (lambda content: content["parts"][0].update(size=1 << 40), r"manifest.json is damaged.*\.size"),
        (lambda content: content["plan"].update(id="other"), "belongs to another backup"),
    ],
)
def test_a_manifest_that_does_not_fit_its_parts(data, saved, change, message):
    forge(saved, change)
    refused(data, saved, message)


@pytest.mark.parametrize("form", ["../{name}", "{outside}/{name}", "x/../../{name}", "file://{outside}/{name}"])
def test_a_manifest_cannot_point_outside_its_folder(data, saved, form):
    part = sorted(saved.glob("txn-*"))[0]
    part.rename(saved.parent / part.name)
    forge(saved, lambda content: content["parts"][0].update(file=form.format(name=part.name, outside=saved.parent)))
    refused(data, saved, r"manifest.json is damaged.*\.file")


def test_a_part_cannot_be_a_link(saved):
    part = sorted(saved.glob("txn-*"))[0]
    part.symlink_to(part.rename(saved.parent / part.name))
    with pytest.raises(VerifyFailed, match="is not a regular file"):
        verify(saved)


@pytest.mark.parametrize("stated", ["true", "none", "too small"])
def test_a_part_cannot_unpack_without_limit(data, saved, stated):
    packer = zstandard.ZstdCompressor(level=1).compressobj(size=-1 if stated == "none" else 65 << 20)
    bomb = b"".join([*(packer.compress(bytes(1 << 20)) for _ in range(65)), packer.flush()])
    if stated == "too small":
        bomb = bomb.replace((65 << 20).to_bytes(4, "little"), (1 << 20).to_bytes(4, "little"), 1)
    forge_part(saved, bomb)
    tracemalloc.start()
    try:
        refused(data, saved, "is damaged: it (does not state a size of at most 64 MiB|cannot be decompressed)")
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("keys", "values", "message"),
    [
        ([b"zebra"], [b"1"], "out of order"),
        ([b"b", b"a"], [b"1", b"2"], "out of order"),
        ([b"a"], [], "columns of a block differ"),
        ([b""] * 70_000, [], "length <= 65536"),
    ],
)
def test_a_part_cannot_write_outside_its_range(data, saved, keys, values, message):
    plain = zstandard.decompress(sorted(saved.glob("txn-*"))[0].read_bytes())
    head = plain[: 4 + int.from_bytes(plain[:4])]
    block = msgspec.msgpack.encode([msgspec.msgpack.decode(head[4:])["span"]["end"], keys, values, []])
    forge_part(saved, zstandard.compress(head + len(block).to_bytes(4) + block))
    with pytest.raises(BackupDamaged, match=message):
        restore(saved, data.new())


@pytest.mark.parametrize("name", ["notes.txt", "manifest.json", ".hidden", "txn-000000-000000-0123456789abcdef.zst"])
def test_a_folder_that_holds_something_else(data, folder, name):
    folder.mkdir()
    (folder / name).write_text("mine")
    with pytest.raises(BackupError, match=f"holds other files, such as '{name}'"):
        backup(data.filled(txn=1, raw=1), folder, start_over=True)
    assert [path.name for path in folder.iterdir()] == [name]
    with pytest.raises(BackupError, match="is a file, not a folder"):
        backup(data.new(), folder / name)


def test_a_complete_backup_is_never_replaced(data, saved):
    with pytest.raises(BackupError, match="already holds a complete backup"):
        backup(data.new(), saved, start_over=True)


@pytest.mark.own_server("uses a keyspace that the embedded store creates by itself")
def test_an_unfinished_backup_continues_only_with_the_same_data(data, folder):
    source = data.filled()
    with pytest.raises(KeyboardInterrupt):
        backup(source, folder, on_progress=data.stop_after(100))
    for other, options in [
        (data.filled(txn=1, raw=1), {}),
        (f"{source}?keyspace=other", {}),
        (source, {"prefix": b"key"}),
    ]:
        with pytest.raises(BackupError, match="unfinished backup of other data"):
            backup(other, folder, **options)


@pytest.mark.parametrize("kinds", [{"txn": 1, "raw": 0}, {"txn": 0, "raw": 1}])
def test_a_range_that_has_data(data, saved, kinds):
    target = data.filled(**kinds)
    before = data.both(target)
    for run in (lambda: restore(saved, target, start_over=True), lambda: copy(target, target)):
        with pytest.raises(BackupError, match=r"already has data among all \w+ keys, such as b'"):
            run()
    assert data.both(target) == before


def test_a_target_whose_clock_is_behind(data, saved):
    forge(saved, lambda content: content["plan"].update(ts=int(time.time() + 3600) * 1000 << 18))
    target = data.new()
    with pytest.raises(BackupError, match=r"clock of .* is 3,[56]\d\d s behind"):
        restore(saved, target)
    assert data.both(target) == ({}, {})
    forge(saved, lambda content: content["plan"].update(ts=int(time.time() * 1000 + 200) << 18))
    with pytikv.TransactionClient.connect(target) as db:
        assert restore(saved, db).ts < max(version.commit_ts for version in db.mvcc(b"empty").versions)


def test_a_wrong_path_is_not_saved_as_an_empty_store(tmp_path, folder):
    with pytest.raises(pytikv.InvalidArgument, match="there is no store at"):
        backup(f"embedded://{tmp_path}/typo", folder)
    with pytest.raises(BackupError, match="there is no backup in"):
        restore(folder, f"embedded://{tmp_path}/new")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"prefix": "text"}, "prefix must be bytes"),
        ({"prefix": b"a", "end": b"b"}, "either a prefix"),
        ({"start": b"b", "end": b"a"}, "not below the end"),
        ({"kind": "both"}, "kind must be"),
        ({"jobs": 0}, "jobs"),
        ({"rate": 0}, "rate must be"),
        ({"rate": float("nan")}, "rate must be"),
        ({"rate": "5MB"}, "rate must be"),
    ],
)
def test_bad_arguments(data, folder, options, message):
    with pytest.raises(pytikv.InvalidArgument, match=message):
        backup(data.new(), folder, **options)
    assert not folder.exists()


@pytest.mark.parametrize(
    "url",
    [
        "memory://me:hunter2@place/backup",
        "memory://place/backup?signature=hunter2",
        "nothing://me:hunter2@place/backup",
        "tikv://me:hunter2@127.0.0.1:1",
    ],
)
def test_no_error_shows_a_secret_of_the_folder(url):
    with pytest.raises(pytikv.TikvError) as caught:
        verify(url)
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


def test_no_file_or_marker_holds_a_secret(data, folder):
    source, target, url = data.filled(txn=5, raw=5), data.new(), "memory://me:hunter2@secrets/backup"
    backup(f"{source}?resource_group_tag=hunter2", folder)
    assert not any(b"hunter2" in path.read_bytes() for path in folder.iterdir())
    backup(source, url)
    with pytest.raises(KeyboardInterrupt):
        restore(url, target, on_progress=data.stop_after(1))
    assert unfinished(target)[0].source == "memory://***@secrets/backup"
