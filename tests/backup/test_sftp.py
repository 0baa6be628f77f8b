"""A file system with one connection is used from one thread, opened again after an error, and closed at the end."""

import contextlib
import itertools
import threading

import paramiko
import pytest
from fsspec.implementations.sftp import SFTPFileSystem

from pytikv.backup import BackupError, backup, list_backups, prune_backups, restore, verify
from pytikv.backup.folder import connections
from pytikv.backup.folder.folders import Folder
from pytikv.backup.folder.known_hosts import trusted_keys
from tests.backup.following import restored, running
from tests.backup.sftp_server import OPTIONS, SftpServer
from tests.backup.written_logs import KEY, diary
from tests.support.windows import posix_only

__all__ = ["diary"]


@pytest.fixture
def known_hosts(tmp_path, monkeypatch):
    path = tmp_path / "known_hosts"
    monkeypatch.setattr("pytikv.backup.folder.known_hosts.FILES", [str(path)])
    return path


@pytest.fixture
def server(tmp_path, known_hosts):
    with contextlib.closing(SftpServer(tmp_path)) as made:
        known_hosts.write_text(f"{made.name} {made.keys[0].get_name()} {made.keys[0].get_base64()}\n")
        yield made


@pytest.fixture
def remote(server, folder):
    """`folder`, through the server."""
    with Folder(f"{server.url}/{folder.name}", OPTIONS) as made:
        yield made


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("identity", [None, str(KEY)], ids=["plain", "encrypted"])
def test_each_command_uses_one_connection_from_one_thread(server, data, small_parts, monkeypatch, identity):
    users, open_file = {}, SFTPFileSystem._open

    def noting_thread(fs, *arguments, **options):
        assert users.setdefault(fs.client, threading.current_thread()) is threading.current_thread()
        return open_file(fs, *arguments, **options)

    monkeypatch.setattr(SFTPFileSystem, "_open", noting_thread)
    source, target, root = data.filled(raw=0), data.new(), f"{server.url}/nightly"
    for night in ("1", "2"):
        backup(source, f"{root}/{night}", storage_options=OPTIONS, encrypt_to=identity and str(KEY.to_public()))
    assert len(prune_backups(root, keep=1, storage_options=OPTIONS)) == 1
    assert [info.state for info in list_backups(root, storage_options=OPTIONS)] == ["complete"]
    assert verify(f"{root}/2", storage_options=OPTIONS).parts > 4
    restore(f"{root}/2", target, storage_options=OPTIONS, identity=identity)
    assert data.txn(target) == data.txn(source)
    assert [client.get_transport() for client in users] == [None] * 6


@pytest.mark.long(on_tikv=True)
def test_a_follower_connects_again(server, data, folder, no_waits):
    source = data.filled(txn=1, raw=0)
    with running(backup, source, f"{server.url}/{folder.name}", storage_options=OPTIONS) as follower:
        server.drop_connections()
        data.put(source, {b"dock": b"south"})
        follower.stop()
    assert restored(folder, "latest") == data.txn(source)


def test_a_request_without_an_answer_fails_and_the_next_one_works(server, remote, monkeypatch):
    released = threading.Event()
    server.before = lambda *_: released.wait(60)
    with monkeypatch.context() as patch:
        patch.setattr(connections, "TIMEOUT_S", 0.01)
        with pytest.raises(BackupError, match=r"cannot create .*: no answer"):
            remote.create()
    released.set()
    assert remote.files() == {}
    assert len(server.transports) == 2


def test_a_wrong_password_is_reported_at_once(server):
    with pytest.raises(BackupError, match=r"cannot open .*Authentication failed"):
        verify(f"{server.url}/night", storage_options=OPTIONS | {"password": "wrong"})


def cut_off(server, numbers):
    """Drop the connection when the writes with these numbers have emptied their files."""
    counter = itertools.count()

    def before(request, path):
        if request == "write" and next(counter) in numbers:
            server.drop_connections()
            raise ConnectionError

    server.before = before


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("can_rename", "cuts"), [(True, [0]), (True, [1]), (False, [0]), (False, [1]), (False, [2]), (False, [2, 3])]
)
def test_a_write_that_is_cut_off_leaves_a_log_that_restores_and_continues(server, remote, diary, can_rename, cuts):
    server.can_rename = can_rename
    diary.begin_run(remote)
    diary.write(1)
    cut_off(server, cuts)
    with pytest.raises(BackupError, match="cannot write"):
        diary.write(1)
    for _ in cuts[1:]:
        with pytest.raises(BackupError, match="cannot write"):
            diary.writer.flush()
    assert diary.restored_days() in ([1], [1, 2])
    diary.begin_run(remote)
    diary.write(2)
    assert verify(diary.path, identity=diary.identity).changes >= 3
    assert not list(diary.path.glob(".*"))


@pytest.mark.parametrize("chain", ["", "simplecache::"])
@pytest.mark.parametrize("problem", ["is not in", "differs from"])
def test_a_host_without_a_known_key_gets_no_password(server, known_hosts, chain, problem):
    other = paramiko.ECDSAKey.generate()
    known_hosts.write_text("" if problem == "is not in" else f"{server.name} {other.get_name()} {other.get_base64()}")
    with pytest.raises(BackupError, match=f"the host key of .*SHA256:.* {problem}"):
        verify(f"{chain}{server.url}/night", storage_options={"sftp": OPTIONS} if chain else OPTIONS)
    assert server.logins == 0


def test_any_known_key_of_a_host_is_enough(server, known_hosts):
    second = paramiko.ECDSAKey.generate(bits=384)
    server.keys.append(second)
    known_hosts.write_text(f"{server.name} {second.get_name()} {second.get_base64()}")
    assert list_backups(f"{server.url}/night", storage_options=OPTIONS) == []


@pytest.mark.parametrize(
    ("lines", "is_trusted"),
    [
        (["[a.example]:2222 type key comment"], True),
        (["", "# note", "@cert-authority *.example type ca", "other,[*.EXAMPLE]:2222 type key"], True),
        ([f"{paramiko.HostKeys.hash_host('[a.example]:2222')} type key"], True),
        ([f"{paramiko.HostKeys.hash_host('other')} type key", "|1|broken type key"], False),
        (["a.example type key"], False),
        (["#,* type key", "@cert-authority * type key"], False),
        (["*,![a.example]:2222 type key"], False),
        (["* type key", "@revoked * type key"], False),
    ],
)
def test_the_forms_of_known_hosts(lines, is_trusted):
    assert trusted_keys(lines, "[a.example]:2222") == ({("type", "key")} if is_trusted else set())


@pytest.mark.parametrize("has_modes", [True, False])
@posix_only("files on Windows have no POSIX permissions")
def test_others_cannot_read_new_files_if_the_server_has_modes(server, remote, folder, has_modes):
    server.has_modes = has_modes
    remote.create()
    remote.write("replaced", b"1")
    assert [remote.write_new("new", data) for data in (b"1", b"2")] == [True, False]
    assert [path.stat().st_mode & 0o777 for path in folder.iterdir()] == [0o660 if has_modes else 0o664] * 2


def test_a_line_without_a_port_counts_unless_the_port_has_its_own(server, known_hosts, folder):
    key, other = server.keys[0], paramiko.ECDSAKey.generate()
    line = f"127.0.0.1 {key.get_name()} {key.get_base64()}\n"
    known_hosts.write_text(line)
    assert list_backups(f"{server.url}/{folder.name}", storage_options=OPTIONS) == []
    known_hosts.write_text(f"{line}{server.name} {other.get_name()} {other.get_base64()}")
    with pytest.raises(BackupError, match="differs from"):
        list_backups(f"{server.url}/{folder.name}", storage_options=OPTIONS)
