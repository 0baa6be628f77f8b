"""Certificates as companies, cert-manager and Vault issue and renew them; see the guide on TLS."""

import contextlib
import os
import re
import ssl
from pathlib import Path

import pytest

from pytikv.rt.tls import TLS, FileTlsContext, load_client_tls, load_server_tls
from tests.support.kube.certificates import Authority
from tests.support.paths import ROOT


def client_seen_by(server: FileTlsContext, client: FileTlsContext) -> str:
    """Shake hands in memory, and return the common name in the client's certificate."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.context().wrap_bio(down, up, server_hostname="pd")
    far = server.context().wrap_bio(up, down, server_side=True)
    for side in (near, far) * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return far.getpeercert()["subject"][0][0][1]


@pytest.fixture
def issuing() -> Authority:
    return Authority("issuing", Authority("root"))


@pytest.fixture
def server(issuing: Authority, tmp_path: Path) -> FileTlsContext:
    (tmp_path / "issuing.crt").write_bytes(issuing.pem)
    cert, key = issuing.issue("server", ["pd"]).write(tmp_path, "server")
    return load_server_tls(TLS(str(tmp_path / "issuing.crt"), str(cert), str(key)), require_client_cert=True)


def test_an_intermediate_authority_vouches_only_for_its_own_certificates(tmp_path: Path) -> None:
    root = Authority("root")
    (tmp_path / "ca.crt").write_bytes(Authority("ours", root).pem)
    cert, key = Authority("sibling", root).issue("server", ["pd"]).write(tmp_path, "server")
    with pytest.raises(ssl.SSLCertVerificationError):
        client_seen_by(load_server_tls(TLS(None, str(cert), str(key))), load_client_tls(TLS(str(tmp_path / "ca.crt"))))


def test_a_mounted_secret_is_renewed(issuing: Authority, server: FileTlsContext, tmp_path: Path) -> None:
    def renew(name: str) -> None:
        # The kubelet writes a new folder, and points the link `..data` to it.
        (tmp_path / name).mkdir()
        (tmp_path / name / "ca.crt").write_bytes(issuing.pem)
        issuing.issue(name).write(tmp_path / name, "tls")
        (tmp_path / "..new").symlink_to(name)
        os.replace(tmp_path / "..new", tmp_path / "..data")

    renew("first")
    for name in ("ca.crt", "tls.crt", "tls.key"):
        (tmp_path / name).symlink_to(f"..data/{name}")
    (query,) = re.findall(r"`(\?ca=/tls/.*?)`", (ROOT / "docs/howto/tls.md").read_text())
    with_files = dict(part.split("=") for part in query[1:].replace("/tls/", f"{tmp_path}/").split("&"))
    client = load_client_tls(TLS(**with_files))
    assert client_seen_by(server, client) == "first"
    renew("second")
    assert client_seen_by(server, client) == "second"


def test_one_file_with_certificate_and_key_is_renewed(
    issuing: Authority, server: FileTlsContext, tmp_path: Path
) -> None:
    def renew(name: str) -> None:
        (tmp_path / "draft").write_bytes(b"".join(issuing.issue(name)))
        os.replace(tmp_path / "draft", pair)

    pair = str(tmp_path / "client.pem")
    renew("first")
    client = load_client_tls(TLS(str(tmp_path / "issuing.crt"), pair, pair))
    assert client_seen_by(server, client) == "first"
    renew("second")
    assert client_seen_by(server, client) == "second"
