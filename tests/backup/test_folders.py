"""Single files and listings of a folder, and the errors of its file system."""

import datetime
import errno
import os
import threading

import fsspec
import pytest

import pytikv
from pytikv.backup import BackupDamaged, BackupError
from pytikv.backup.folder.chains import Chains, RegionRemainder, parts_ahead
from pytikv.backup.folder.claims import Claim
from pytikv.backup.folder.folders import Entry, Folder, path_mistake, url_mistake, without_secrets
from pytikv.backup.format import manifests, parts
from pytikv.backup.format.manifests import MANIFEST, Manifest
from pytikv.backup.job import Piece
from tests.backup.format_samples import PART, PLAN
from tests.backup.memory_folders import failing, in_memory
from tests.support.windows import IS_WINDOWS


@pytest.fixture(params=["local", "memory"])
def place(request, folder):
    made = Folder(folder) if request.param == "local" else in_memory()
    made.create()
    made.create()
    return made


def test_a_file_is_read_whole_or_not_at_all(place):
    for data in (b"", b"12345"):
        place.write("file", data)
        assert (place.read("file", 5), place.files()) == (data, {"file": len(data)})
    place.child("inner").create()
    for name, problem in (("file", "more than 4 bytes"), ("inner", "not a regular file"), ("other", "is missing")):
        with pytest.raises(BackupDamaged, match=problem):
            place.read(name, 4)
    with pytest.raises(BackupError, match="it is a file, not a folder"):
        place.child("file").entries()


def test_only_the_first_writer_gets_a_new_file(place):
    assert [place.write_new("file", data) for data in (b"one", b"two", b"three", b"one")] == [True, False, False, True]
    assert place.read("file", 9) == b"one"


def test_a_folder_goes_only_when_it_is_empty(place):
    inner = place.child("inner")
    inner.create()
    inner.write("file", b"1")
    inner.remove_if_empty()
    assert place.child("other").sibling("inner").files() == {"file": 1}
    inner.remove("file")
    inner.remove("file")
    inner.remove_if_empty()
    assert place.files() == {}


def test_a_listing_of_an_object_store_has_times_and_not_the_folder_itself():
    place, moment = in_memory(), datetime.datetime.fromtimestamp(1000, datetime.UTC)
    root = "/".join(place.split())
    place._fs.ls = lambda *_, **__: [
        {"name": f"{root}/", "type": "file", "size": 0},
        {"name": f"{root}/file", "type": "file", "size": 3, "LastModified": moment},
        {"name": f"{root}/inner/", "type": "directory", "size": None, "mtime": "today"},
    ]
    assert place.entries() == {"file": Entry(3, False, 1000), "inner": Entry(0, True, None)}


@pytest.mark.parametrize(
    ("error", "reason"),
    [(OSError(errno.EACCES, "denied"), "denied"), (OSError("no route"), "no route"), (KeyError(), "KeyError")],
)
def test_an_error_of_the_file_system_is_no_damage_and_keeps_its_reason(error, reason):
    place = in_memory()
    place._fs.info = place._fs.pipe_file = failing(error)
    with pytest.raises(BackupError, match=f"^cannot read .*/file: {reason}$"):
        place.read("file", 1)
    with pytest.raises(BackupError, match=f"^cannot write .*/file: {reason}$"):
        place.write_new("file", b"")


def test_without_hard_links_a_new_file_still_replaces_none(folder, monkeypatch):
    place = Folder(folder)
    place.create()
    monkeypatch.setattr(os, "link", failing(OSError(errno.EPERM, "no links")))
    assert [place.write_new("file", data) for data in (b"one", b"two")] == [True, False]


@pytest.mark.parametrize(
    ("url", "error", "text"),
    [
        ("s3://bucket", ImportError("no module"), r"pytikv\[s3\]"),
        ("s3://bucket", ValueError("no option"), "cannot open s3://bucket: no option"),
        ("other://bucket", ImportError("no module"), "cannot open other://bucket: no module"),
    ],
)
def test_only_a_missing_library_for_s3_names_the_extra(monkeypatch, url, error, text):
    monkeypatch.setattr(fsspec.core, "url_to_fs", failing(error))
    with pytest.raises(pytikv.TikvError, match=text):
        Folder(url)


@pytest.mark.parametrize(
    ("url", "shown", "secrets"),
    [
        ("x://host/a?key=1234&short=123&k=12345", "x://host/a", ["12345", "1234"]),
        ("x://me:pass@host/a", "x://***@host/a", ["me%3Apass", "me:pass", "pass"]),
        ("x://a?bc@host", "x://***", ["a%3Fbc", "a?bc"]),
    ],
)
def test_the_secrets_of_a_url_are_hidden_longest_first(url, shown, secrets):
    assert without_secrets(url) == (shown, secrets)


def test_a_mistake_in_a_name_is_quoted():
    assert "as in s3://...;" in path_mistake("S3:bucket", ["s3"])
    # Windows expands the name of any user.
    assert IS_WINDOWS or "home directory for ~no-such-user;" in path_mistake("~no-such-user/backups", [])
    assert url_mistake("s3://me:pass@bucket//a", is_object_store=True).startswith("s3://***@bucket//a has")
    with pytest.raises(pytikv.InvalidArgument, match=r"as in s3://\.\.\."):
        Folder("s3:/bucket")


# --- claims -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("names", [["a", "b"], [".other.1.part"], [PART.file], [MANIFEST]])
def test_a_folder_without_a_plan_must_be_empty(names):
    place = in_memory()
    for name in names:
        place.write(name, b"")
    with pytest.raises(BackupError, match=f"other files, such as '{names[0]}'"):
        Claim(place)


@pytest.mark.parametrize(
    ("name", "data", "refusal", "left"),
    [
        (PART.file, None, "missing or changed: run the backup again", {manifests.PLAN}),
        (manifests.PLAN, None, "missing or changed: use a new folder", {PART.file}),
        (manifests.PLAN, bytes(1000), "has taken over", {manifests.PLAN, PART.file}),
        (MANIFEST, bytes(1000), "already holds a complete backup", {manifests.PLAN, PART.file, MANIFEST}),
    ],
    ids=["part lost", "plan lost", "plan replaced", "manifest replaced"],
)
def test_a_change_right_after_the_manifest_was_written_fails_the_run(name, data, refusal, left):
    place = in_memory()
    claim = Claim(place)
    claim.begin(PLAN)
    place.write(PART.file, b"")

    def write_new(*file):
        place.write(*file)
        place.remove(name) if data is None else place.write(name, data)
        return True

    place.write_new = write_new
    with pytest.raises(BackupError, match=refusal):
        claim.finish(manifests.encode(Manifest(PLAN, [PART])), [PART])
    assert set(place.files()) == left


def test_of_two_runs_that_found_a_folder_empty_only_the_first_begins():
    place = in_memory()
    first, second = Claim(place), Claim(place)
    first.begin(PLAN)
    with pytest.raises(BackupError, match="has taken over"):
        second.begin(manifests.label(PLAN, []))
    starting_over = Claim(place)
    first.finish(b"manifest", [])
    with pytest.raises(BackupError, match="already holds a complete backup"):
        starting_over.begin(PLAN)


# --- chains of parts --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("jobs", "ahead"), [(1, 0), (2, 1), (3, 2), (9, 3)])
def test_spare_jobs_write_up_to_three_parts_while_the_next_is_read(monkeypatch, jobs, ahead):
    monkeypatch.setattr(parts, "PART_BYTES", 1)
    place, writers, unwritten = in_memory(), [], []
    together = threading.Barrier(max(ahead, 1), timeout=60)
    ends = [b"a", b"b", b"c", b"d", b"e", b""]

    def write(name, data):
        together.wait()
        writers.append(threading.current_thread())

    def read(span):
        for number, end in enumerate(ends):
            unwritten.append(number - len(writers))
            yield parts.Block(end, [], [], [])

    place.write = write
    steps = Chains(place, PLAN.id, None, parts_ahead(jobs, 1)).steps(
        Piece(0, PLAN.regions[0], RegionRemainder(0, 0, {})), read
    )
    written = [step.result.part for step in steps if step.result]
    assert [part.span.end for part in written] == ends
    assert max(unwritten) <= ahead
    assert len(set(writers) - {threading.current_thread()}) == ahead
