"""Keeps the certificates of a Kubernetes secret in memory.

A thread reads the secret from time to time. Connections take renewed certificates as they take changed files
(`rt.tls`), so a healthy connection never waits for the API server.
"""

from __future__ import annotations

import base64
import binascii
import logging
import threading
from typing import Final, NamedTuple

from pytikv.errors import ConfigError, TikvError
from pytikv.k8s.blocking import OperatorClient
from pytikv.k8s.errors import NotFound
from pytikv.k8s.resource import Secret
from pytikv.rt.shared import SharedFuture
from pytikv.rt.tls import HeldTls, Pems, load_client_tls

logger: Final = logging.getLogger("pytikv")

_LOOK_AGAIN_S: Final = 30.0
_CLOSE_S: Final = 1.0


class SecretNames(NamedTuple):
    """The secrets with the client's certificate and key, and with the CA certificate. Usually they are the same."""

    pair: str
    ca: str


class SecretTls:
    """`tls` has the certificates of secrets in the client's namespace, renewed until `close`. Thread-safe."""

    def __init__(self, client: OperatorClient, names: SecretNames) -> None:
        """Read the secrets, and take over the client. Raises ConfigError if a secret is missing, and Forbidden."""
        self._client = client
        self._names = names
        self._pems = self._checked(self._read())
        self.tls = HeldTls(lambda: self._pems)
        # The garbage collector may call `close` in a thread that holds the lock.
        self._lock = threading.RLock()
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
        """Stop renewing. A request that the API server has not answered ends in the background."""
        with self._lock:
            self._is_closed = True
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
            if (pems := self._read()) != self._pems:
                self._pems = self._checked(pems)
        except (TikvError, OSError) as error:
            logger.warning("cannot read the TLS secret again, the old certificates stay in use: %s", error)
            return False
        return True

    def _read(self) -> Pems:
        pair = self._get(self._names.pair)
        ca = pair if self._names.ca == self._names.pair else self._get(self._names.ca)
        return Pems(_field(ca, "ca.crt"), _field(pair, "tls.crt"), _field(pair, "tls.key"))

    def _checked(self, pems: Pems) -> Pems:
        """Raise a ConfigError that names the field which cannot be used."""
        try:
            load_client_tls(HeldTls(lambda: pems))
        except ConfigError as error:
            raise ConfigError(f"secret {self._names.pair!r}: {error}") from None
        return pems

    def _get(self, name: str) -> Secret:
        try:
            return self._client.resources(Secret).get(name)
        except NotFound:
            raise ConfigError(
                f"the cluster uses TLS, but there is no secret {name!r} in namespace {self._client.namespace!r} with a "
                "client certificate: create it, or name files with ?ca=...&cert=...&key=..."
            ) from None


def _field(secret: Secret, name: str) -> bytes:
    data = (secret.data or {}).get(name)
    if data is None:
        raise ConfigError(f"secret {secret.name!r} has no {name}")
    try:
        return base64.b64decode(data, validate=True)
    except binascii.Error:
        raise ConfigError(f"secret {secret.name!r}: {name} is not base64") from None
