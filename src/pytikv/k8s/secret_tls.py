"""Keeps the certificates of a Kubernetes secret in files, as a mounted secret would.

A thread reads the secret from time to time. Connections take renewed files like any others (`rt.tls`), so a healthy
connection never waits for the API server.
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import logging
import os
import shutil
import tempfile
import threading
import weakref
from pathlib import Path
from typing import Final, NamedTuple

from pytikv.errors import ConfigError, TikvError
from pytikv.k8s.blocking import OperatorClient
from pytikv.k8s.errors import NotFound
from pytikv.k8s.resource import Secret
from pytikv.rt.shared import SharedFuture
from pytikv.rt.tls import TLS, load_client_tls

logger: Final = logging.getLogger("pytikv")

_LOOK_AGAIN_S: Final = 30.0
_CLOSE_S: Final = 1.0
_CA: Final = "ca.crt"
# The certificate and its key share a file, so that they change together.
_PAIR: Final = "tls.pem"


class SecretNames(NamedTuple):
    """The secrets with the client's certificate and key, and with the CA certificate. Usually they are the same."""

    pair: str
    ca: str


class SecretFiles:
    """`files` have the certificates of secrets in the client's namespace, until `close`. Thread-safe."""

    def __init__(self, client: OperatorClient, names: SecretNames) -> None:
        """Read the secrets, and take over the client. Raises ConfigError if a secret is missing, and Forbidden."""
        self._client = client
        self._names = names
        contents = self._read()
        self._folder = Path(tempfile.mkdtemp(prefix="pytikv-"))
        self._remove = weakref.finalize(self, _remove_folder, self._folder, os.getpid())
        self.files = _write(self._folder, contents)
        self._lock = threading.Lock()
        self._is_closed = False
        self._wake = threading.Event()
        self._next_read = SharedFuture[bool]()
        self._thread = threading.Thread(target=self._keep_fresh, name="pytikv-secret", daemon=True)
        self._thread.start()

    def read_soon(self) -> SharedFuture[bool]:
        """Have the secret read now. The result tells whether the API server has responded."""
        with self._lock:
            self._wake.set()
            return self._next_read

    def close(self) -> None:
        """Delete the files. A request that the API server has not answered ends in the background."""
        with self._lock:
            self._is_closed = True
            self._remove()
            self._wake.set()
        # The garbage collector may close a forgotten client in any thread.
        if self._thread is not threading.current_thread():
            self._thread.join(_CLOSE_S)

    def _keep_fresh(self) -> None:
        with self._client:
            while True:
                self._wake.wait(_LOOK_AGAIN_S)
                with self._lock:
                    if self._is_closed:
                        return
                    self._wake.clear()
                    this_read, self._next_read = self._next_read, SharedFuture[bool]()
                this_read.set_result(self._refresh())

    def _refresh(self) -> bool:
        try:
            contents = self._read()
            with self._lock:
                if not self._is_closed:
                    _write(self._folder, contents)
        except (TikvError, OSError) as error:
            logger.warning("cannot read the TLS secret again, the old certificates stay in use: %s", error)
            return False
        return True

    def _read(self) -> dict[str, bytes]:
        """Return the contents of the files, after a check that they can be used."""
        pair = self._get(self._names.pair)
        ca = pair if self._names.ca == self._names.pair else self._get(self._names.ca)
        fields = {_CA: _field(ca, _CA), "tls.crt": _field(pair, "tls.crt"), "tls.key": _field(pair, "tls.key")}
        _check(fields, self._names.pair)
        return {_CA: fields[_CA], _PAIR: fields["tls.crt"] + b"\n" + fields["tls.key"]}

    def _get(self, name: str) -> Secret:
        try:
            return self._client.resources(Secret).get(name)
        except NotFound:
            raise ConfigError(
                f"the cluster uses TLS, but there is no secret {name!r} in namespace {self._client.namespace!r} with a "
                "client certificate: create it, or name files with ?ca=...&cert=...&key=..."
            ) from None


def _check(fields: dict[str, bytes], secret: str) -> None:
    """Raise a ConfigError that names the field which cannot be used. The ssl module reads files only."""
    with tempfile.TemporaryDirectory(prefix="pytikv-") as folder:
        for name, data in fields.items():
            Path(folder, name).write_bytes(data)
        try:
            load_client_tls(TLS(*(f"{folder}/{name}" for name in fields)))
        except ConfigError as error:
            message = str(error).replace(f"{folder}/", "")
            raise ConfigError(f"secret {secret!r}: {message}") from None


def _write(folder: Path, contents: dict[str, bytes]) -> TLS:
    """Replace the files that have changed, or that a cleaner of temporary files has deleted."""
    for name, data in contents.items():
        path = folder / name
        with contextlib.suppress(FileNotFoundError):
            if path.read_bytes() == data:
                continue
        descriptor, draft = tempfile.mkstemp(dir=folder)
        with open(descriptor, "wb") as file:
            file.write(data)
        os.replace(draft, path)
    return TLS(str(folder / _CA), str(folder / _PAIR), str(folder / _PAIR))


def _remove_folder(folder: Path, owner_pid: int) -> None:
    # The child of a fork must leave the files to its parent.
    if os.getpid() == owner_pid:
        shutil.rmtree(folder, ignore_errors=True)


def _field(secret: Secret, name: str) -> bytes:
    data = (secret.data or {}).get(name)
    if data is None:
        raise ConfigError(f"secret {secret.name!r} has no {name}")
    try:
        return base64.b64decode(data, validate=True)
    except binascii.Error:
        raise ConfigError(f"secret {secret.name!r}: {name} is not base64") from None
