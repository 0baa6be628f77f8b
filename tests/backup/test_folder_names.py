"""A backup goes where its author meant it to go, or nowhere."""

import os
import stat
import traceback

import pytest

import pytikv
from pytikv.backup import backup, list_backups, verify
from pytikv.backup.folder.folders import url_mistake, without_secrets
from tests.support.windows import any_name, has_modes


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    # A real cluster that starts during a test stays for later tests, so its data must not move with the home.
    monkeypatch.setenv("XDG_DATA_HOME", os.environ.get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share"))
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("USERPROFILE", str(tmp_path / "home"))


@any_name
@pytest.mark.parametrize(
    "name",
    [
        "s3:bucket/x",
        "S3:bucket",
        "s3//bucket/x",
        "gs:bucket/x",
        "user@host:/x",
        "user@host:x",
        "user:hunter2@host:/x",
        "host.example:/x",
        "host-1:~/x",
        "~no-such-user/x",
    ],
)
def test_a_path_that_was_meant_otherwise_is_refused_unless_it_begins_with_a_dot(data, tmp_path, name):
    source = data.filled(txn=1, raw=0)
    for use in (lambda: backup(source, name), lambda: verify(name), lambda: list_backups(name)):
        with pytest.raises(pytikv.InvalidArgument, match=r"begin with \./ for a local folder") as caught:
            use()
        assert "hunter2" not in str(caught.value)
    assert not list(tmp_path.iterdir())
    backup(source, f"./{name}")
    # Earlier versions wrote to such paths, and what they wrote still opens.
    assert verify(name).pairs == verify(tmp_path / name).pairs == 3


@any_name
@pytest.mark.parametrize("name", ["2026-12-25T02:15:00", "nightly-02:15/x", "me@home", "a/b@c:d", "what?", "x~"])
def test_ordinary_paths_are_not_refused(data, tmp_path, name):
    backup(data.filled(txn=1, raw=0), name)
    assert (tmp_path / name / "manifest.json").exists()


@pytest.mark.parametrize("url", ["memory://place/x", pytest.param("{here}/x", marks=any_name)])
@pytest.mark.parametrize("query", ["X-Amz-Signature=hunter2", "hunter2", "token=a@hunter2"])
def test_a_query_is_refused_and_not_shown(data, tmp_path, url, query):
    url = f"{url.format(here=tmp_path.as_uri())}?{query}"
    for use in (lambda: backup(data.new(), url), lambda: verify(url), lambda: list_backups(url)):
        with pytest.raises(pytikv.InvalidArgument, match="cannot have a query") as caught:
            use()
        assert "hunter2" not in "".join(traceback.format_exception(caught.value))
    assert "hunter2" not in without_secrets(url)[0]
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("path", ["bucket//x", "/x", "", "bucket/a//b", "bucket/a//", "bucket/../x", "bucket/./x"])
def test_an_object_store_takes_no_empty_names(path):
    assert "is a shell variable empty?" in url_mistake(f"s3://{path}", is_object_store=True)


@pytest.mark.parametrize("url", ["s3://bucket", "s3://bucket/a/", "simplecache::s3://bucket/a.b/..c"])
def test_ordinary_urls_are_not_refused(url):
    assert url_mistake(url, is_object_store=True) is None


def test_a_tilde_is_the_home_directory(data, tmp_path):
    backup(data.filled(txn=1, raw=0), "~/backups/one")
    assert [path.name for path in tmp_path.iterdir()] == ["home"]
    assert verify("~/backups/one").pairs == list_backups("~")[0].pairs == 3


@has_modes
@pytest.mark.parametrize("form", ["{}", "file://{}"])
def test_new_folders_are_private_and_others_keep_their_mode(data, tmp_path, form):
    shared = tmp_path / "shared"
    shared.mkdir()
    shared.chmod(0o775)
    before = os.umask(0)
    try:
        backup(data.new(), form.format(shared / "shop" / "night"))
    finally:
        os.umask(before)
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (shared, shared / "shop", shared / "shop" / "night")]
    assert modes == [0o775, 0o700, 0o700]


@has_modes
@pytest.mark.parametrize(("umask", "mode"), [(0o000, 0o660), (0o022, 0o640), (0o077, 0o600)])
def test_others_cannot_read_new_files_in_a_folder_that_exists(data, tmp_path, umask, mode):
    before = os.umask(umask)
    try:
        backup(data.filled(txn=1, raw=0), tmp_path)
    finally:
        assert os.umask(before) == umask
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir()} == {mode}


@pytest.mark.parametrize("name", ["my backups", "größe", "50%20", pytest.param("a#b?c", marks=any_name)])
@pytest.mark.parametrize("host", ["", "localhost"])
def test_a_file_url_is_decoded(data, tmp_path, name, host):
    backup(data.filled(txn=1, raw=0), (tmp_path / name).as_uri().replace("//", f"//{host}", 1))
    assert [path.name for path in tmp_path.iterdir()] == [name]
    [info] = list_backups(tmp_path.as_uri())
    assert list_backups(tmp_path)[0].state == "complete"
    if "?" not in name:
        assert verify(info.folder).pairs == 3


def test_a_file_url_with_a_host_is_refused(data, tmp_path):
    with pytest.raises(pytikv.InvalidArgument, match="three slashes"):
        backup(data.new(), "file://nas/backups")
    assert not list(tmp_path.iterdir())
