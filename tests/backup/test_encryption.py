"""Encrypted backups: written without a secret, checked without one, and read only with one."""

import base64
import hashlib
import json
import sys
import traceback
from pathlib import Path

import pyrage
import pytest
import zstandard
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

import pytikv
from pytikv.backup import BackupDamaged, BackupError, VerifyFailed, backup, list_backups, verify
from tests.backup.running import command, contents, interrupted_backup

pytestmark = pytest.mark.usefixtures("small_parts")

KEY = pyrage.x25519.Identity.generate()
SECRET, PUBLIC = str(KEY), str(KEY.to_public())


@pytest.fixture
def key_file(tmp_path):
    """A file as `age-keygen` writes it."""
    path = tmp_path / "key.txt"
    path.write_text(f"# created: 2026-12-25T02:15:00Z\n# public key: {PUBLIC}\n{SECRET}\n")
    return path


def test_the_commands_encrypt_and_check(data, folder, key_file):
    source = data.filled()
    command("backup", folder, "--url", source, "--encrypt-to", PUBLIC)
    assert "only its hashes were checked" in command("verify", folder).stdout
    report = json.loads(command("verify", folder, "--json").stdout)
    assert (report["txn_pairs"], report["raw_pairs"], report["hashes_only"]) == (202, 60, True)
    for words in (["--against", source], ["--prefix", "key_"], ["--kind", "raw"]):
        assert f"encrypted to {PUBLIC}: give the file" in command("verify", folder, *words, code=1).stderr
        assert "hashes" not in command("verify", folder, *words, "--identity", key_file).stdout


def test_each_recipient_can_read_it(data, folder, tmp_path):
    source, ssh = data.filled(), Ed25519PrivateKey.generate()
    public = ssh.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    (tmp_path / "id_ed25519").write_bytes(
        ssh.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption())
    )
    backup(source, folder, encrypt_to=[PUBLIC, public.decode() + " ada@laptop\n"])
    for identity in (SECRET, tmp_path / "id_ed25519"):
        assert verify(folder, source, identity=identity).pairs == 262
    with pytest.raises(BackupError, match="the given identity cannot decrypt") as caught:
        verify(folder, identity=str(pyrage.x25519.Identity.generate()))
    assert not isinstance(caught.value, BackupDamaged)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("is_finished", [False, True])
def test_no_file_shows_a_key_or_a_value(data, keyspaces, folder, is_finished):
    source = keyspaces()
    data.put(source, {b"confidential/%03d" % n: b"classified %d" % n for n in range(100)})
    with pytikv.TransactionClient.connect(source) as db:
        db.split([b"confidential/030", b"confidential/060"])
    (backup if is_finished else interrupted_backup)(source, folder, prefix=b"confidential/", encrypt_to=PUBLIC)
    # The middle of a word looks the same in base64 wherever the word begins, in one of three ways.
    words = [b"confidential", b"classified"]
    forms = [*words, *(word.hex().encode() for word in words)]
    forms += [base64.b64encode(word[shift : shift + 6]) for word in words for shift in range(3)]
    files = contents(folder)
    assert len(files) > 2
    for path, content in files.items():
        assert path.suffix == ".json" or content.startswith(b"age-encryption.org/v1\n")
        assert not any(form in content or form in path.name.encode() for form in forms)


def test_age_and_zstd_read_the_files_without_pytikv(data, folder):
    backup(data.filled(txn=5, raw=5), folder, encrypt_to=PUBLIC)
    outer = json.loads((folder / "manifest.json").read_bytes())
    inner = json.loads(pyrage.decrypt(base64.b64decode(outer["content"]["sealed"]), [KEY]))
    first = (folder / inner["content"]["parts"][0]["file"]).read_bytes()
    assert (outer["format"], inner["format"]) == (2, 1)
    assert b"key_0001" in zstandard.decompress(pyrage.decrypt(first, [KEY]))


@pytest.mark.parametrize("identity", [None, SECRET], ids=["without identity", "with identity"])
def test_every_damaged_part_is_named(data, folder, identity):
    backup(data.filled(), folder, encrypt_to=PUBLIC)
    flipped, cut, grown, gone = damaged = sorted(folder.glob("txn-*"))[:4]
    flipped.write_bytes(flipped.read_bytes().replace(b"age", b"agf", 1))
    cut.write_bytes(cut.read_bytes()[:-1])
    grown.write_bytes(grown.read_bytes() + b"\0")
    gone.unlink()
    with pytest.raises(VerifyFailed) as caught:
        verify(folder, identity=identity)
    assert sorted(Path(problem.split()[0]) for problem in caught.value.problems) == damaged


def test_the_readable_half_of_the_manifest_must_match_the_other(data, folder):
    backup(data.filled(txn=5, raw=5), folder, encrypt_to=PUBLIC)
    content = json.loads((folder / "manifest.json").read_bytes())["content"]
    content["files"].pop()
    text = json.dumps(content)
    sha256 = hashlib.sha256(text.encode()).hexdigest()
    (folder / "manifest.json").write_text(f'{{"format": 2, "sha256": "{sha256}", "content": {text}}}')
    with pytest.raises(BackupDamaged, match="does not match its encrypted contents"):
        verify(folder, identity=SECRET)


def test_an_interrupted_backup_begins_again_and_says_so(data, folder):
    source = data.filled()
    interrupted_backup(source, folder, after=150, encrypt_to=PUBLIC)
    assert [(info.state, info.encrypted) for info in list_backups(folder)] == [("unfinished", True)]
    with pytest.raises(BackupError, match="unfinished backup of other data"):
        backup(data.filled(), folder, encrypt_to=PUBLIC)
    data.put(source, {b"key_0000": b"later"})
    done = command("backup", folder, "--url", source, "--encrypt-to", PUBLIC)
    assert "was interrupted, and begins again" in done.stderr
    assert verify(folder, source, identity=SECRET).parts == len(list(folder.glob("*.age")))


def test_an_identity_does_no_harm_to_a_plain_backup(data, folder):
    backup(data.filled(), folder)
    assert verify(folder, identity=SECRET).pairs == 262


@pytest.mark.parametrize(
    "given", ["", [], [""], "age1nonsense", "ssh-ed25519 x", SECRET, [PUBLIC, SECRET[:-1]], 7, b"x"], ids=range(9)
)
def test_a_bad_recipient_is_refused_and_not_shown(data, folder, given):
    with pytest.raises(pytikv.InvalidArgument, match="recipient") as caught:
        backup(data.new(), folder, encrypt_to=given)
    assert SECRET[20:40] not in "".join(traceback.format_exception(caught.value))
    assert not folder.exists()


@pytest.mark.parametrize("text", ["", PUBLIC, SECRET[:-1], "-----BEGIN nothing", "\udcff"], ids=range(5))
def test_a_bad_identity_is_refused_and_not_shown(folder, key_file, text):
    key_file.write_bytes(text.encode(errors="surrogateescape"))
    for given in (key_file, text):
        with pytest.raises(pytikv.InvalidArgument, match="identity") as caught:
            verify(folder, identity=given)
        assert SECRET[20:40] not in "".join(traceback.format_exception(caught.value))


def test_without_pyrage_the_extra_is_named_and_hashes_still_verify(data, folder, tmp_path, monkeypatch):
    backup(data.filled(txn=5, raw=5), folder, encrypt_to=PUBLIC)
    monkeypatch.setitem(sys.modules, "pyrage", None)
    assert verify(folder).hashes_only
    for use in (lambda: backup(data.new(), tmp_path / "x", encrypt_to=PUBLIC), lambda: verify(folder, identity=SECRET)):
        with pytest.raises(pytikv.ConfigError, match=r'pip install "pytikv\[age\]"'):
            use()


def ssh_recipient():
    key = Ed25519PrivateKey.generate().public_key()
    return key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH).decode()


@pytest.mark.parametrize("between", ["\n", " ada@laptop\r\n", " ", " ada@laptop", " ada\n# the new key\n"])
@pytest.mark.parametrize("second", [ssh_recipient, lambda: PUBLIC], ids=["ssh", "age"])
def test_a_recipient_with_several_keys_is_refused(folder, between, second):
    with pytest.raises(pytikv.InvalidArgument, match="recipient 2 has several public keys"):
        backup("embedded://:memory:", folder, encrypt_to=[PUBLIC, ssh_recipient() + between + second()])
    assert not folder.exists()
