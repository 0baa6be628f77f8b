"""All certificates of a server and a client with mutual TLS are replaced while they run."""

import asyncio
import contextlib
import logging
import os
import shutil
import socket
import ssl
import threading
from pathlib import Path
from typing import Any

import pytest

import pytikv
from pytikv.rt.tls import TLS, load_client_tls
from pytikv.testing.server import ServerProcess


def install(target: str | None, *sources: str | None) -> None:
    """Replace `target` atomically by the joined contents of the files."""
    assert target is not None
    with open(target + ".new", "wb") as file:
        for source in sources:
            assert source is not None
            file.write(Path(source).read_bytes())
    os.replace(target + ".new", target)


def copy_files(folder: Path, files: TLS) -> TLS:
    folder.mkdir()
    paths = [shutil.copy(source, folder) for source in (files.ca, files.cert, files.key) if source is not None]
    return TLS(*paths)


@pytest.mark.long
@pytest.mark.process
def test_all_certificates_rotate_while_a_client_works(tmp_path: Path, authority: Any, other_authority: Any) -> None:
    old_client = authority.sign("client", "client")
    servers = copy_files(tmp_path / "server", authority.sign("server", "127.0.0.1"))
    clients = copy_files(tmp_path / "client", old_client)
    new_server, new_client = other_authority.sign("server2", "127.0.0.1"), other_authority.sign("client2", "client")
    stop, worked, failures = threading.Event(), threading.Semaphore(0), []

    def work(kv: pytikv.RawClient) -> None:
        number = 0
        while not stop.is_set():
            number += 1
            try:
                kv.put(b"rotation", b"%d" % number)
                if kv.get(b"rotation") != b"%d" % number:
                    failures.append("another value")
            except pytikv.TikvError as error:
                failures.append(str(error))
            worked.release()

    flags = [text for name in ("ca", "cert", "key") for text in (f"--{name}", getattr(servers, name))]
    with ServerProcess(None, *flags) as server, pytikv.RawClient.connect(server.url, tls=clients) as kv:
        pool = kv._core._connection.backend._cluster.connections

        def connect_anew() -> None:
            """Close the worker's connections, and wait until the worker has used new connections."""
            for address in list(pool._addresses):
                pool.forget(address)
            for _ in range(5):
                assert worked.acquire(timeout=20)

        worker = threading.Thread(target=work, args=(kv,))
        worker.start()
        try:
            connect_anew()
            # Both sides trust both authorities.
            for ca in (servers.ca, clients.ca):
                install(ca, authority.ca, other_authority.ca)
            connect_anew()
            # The renewal is half done: the certificates are new, but their keys are not.
            install(servers.cert, new_server.cert)
            install(clients.cert, new_client.cert)
            connect_anew()
            install(servers.key, new_server.key)
            install(clients.key, new_client.key)
            connect_anew()
            # Both sides trust only the new authority.
            for ca in (servers.ca, clients.ca):
                install(ca, other_authority.ca)
            connect_anew()
        finally:
            stop.set()
            worker.join()
        assert failures == []
        for refused in (old_client, TLS(other_authority.ca, old_client.cert, old_client.key)):
            with pytest.raises(pytikv.ConnectionFailed):
                pytikv.RawClient.connect(server.url, tls=refused, timeout=2)


def test_one_warning_for_each_bad_state(authority: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    files = copy_files(tmp_path / "files", authority.sign("a", "a"))
    renewed = authority.sign("b", "b")
    tls = load_client_tls(files)
    first = tls.context()

    def warnings() -> int:
        return sum(record.levelno == logging.WARNING for record in caplog.records)

    install(files.cert, renewed.cert)
    for _ in range(3):
        assert tls.context() is first
    assert warnings() == 1
    Path(str(files.key)).write_bytes(Path(str(renewed.key)).read_bytes()[:50])  # half written
    for _ in range(3):
        assert tls.context() is first
    assert warnings() == 2
    install(files.key, renewed.key)
    assert tls.context() is not first
    assert tls.context() is tls.context()
    assert warnings() == 2
    assert str(files.key) in caplog.text


class PickyServer:
    """A TLS server that checks client certificates, as gRPC's do: it sends the reason for a refusal and then closes."""

    def __init__(self, files: TLS) -> None:
        assert files.cert is not None
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(files.cert, files.key)
        self._context.load_verify_locations(files.ca)
        self._context.verify_mode = ssl.CERT_REQUIRED
        self._context.set_alpn_protocols(["h2"])
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            raw, _ = self._listener.accept()
            with raw.dup() as rest, raw:
                if not rest.recv(1, socket.MSG_PEEK):
                    return
                encrypted = self._context.wrap_socket(raw, server_side=True, do_handshake_on_connect=False)
                with encrypted, contextlib.suppress(OSError):
                    encrypted.do_handshake()
                with contextlib.suppress(OSError):
                    # With unread data, a reset could overtake the alert.
                    while rest.recv(4096):
                        pass

    def close(self) -> None:
        host, port = self._listener.getsockname()
        socket.create_connection((host, port)).close()
        self._thread.join(10)
        self._listener.close()


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_an_expired_client_certificate_is_named(kind: str, authority: Any) -> None:
    def connect(address: str) -> None:
        if kind == "blocking":
            pytikv.RawClient.connect(address, tls=files)
        else:
            asyncio.run(connect_async(address))

    async def connect_async(address: str) -> None:
        await pytikv.AsyncRawClient.connect(address, tls=files)

    files = authority.sign("client", "client", expired=True)
    message = "rejected this client: certificate expired"
    with (
        contextlib.closing(PickyServer(authority.sign("server", "127.0.0.1"))) as server,
        pytest.raises(pytikv.ConnectionFailed, match=message),
    ):
        connect(server.address)
