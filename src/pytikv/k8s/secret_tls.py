"""TLS with certificates from a Kubernetes secret, which can be renewed there (`k8s.routed` reads them again)."""

from __future__ import annotations

import base64
import binascii
import logging
import ssl
import tempfile
import threading
from pathlib import Path
from typing import Final, NamedTuple

from pytikv.errors import ConfigError, TikvError
from pytikv.k8s.blocking import OperatorClient
from pytikv.k8s.errors import NotFound
from pytikv.k8s.resource import Secret
from pytikv.rt.clock import monotonic
from pytikv.rt.tls import TLS, load_client_tls

logger: Final = logging.getLogger("pytikv")

_LOOK_AGAIN_S: Final = 30.0


class SecretNames(NamedTuple):
    """The secrets with the client's certificate and key, and with the CA certificate. Usually they are the same."""

    pair: str
    ca: str


class SecretTls:
    """A `TlsContext` with certificates from secrets in the client's namespace. Thread-safe."""

    def __init__(self, client: OperatorClient, names: SecretNames, server_name: str | None) -> None:
        """Read the secrets. Raises ConfigError if a secret is missing, and Forbidden."""
        self._client = client
        self._names = names
        self.server_name = server_name
        self._lock = threading.Lock()
        self._material = self._read()
        self._context = self._build(self._material)
        self._looked_at = monotonic()

    @property
    def is_old(self) -> bool:
        """Whether the last read was so long ago that the secret may have changed."""
        return monotonic() - self._looked_at > _LOOK_AGAIN_S

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection."""
        return self._context

    def refresh(self) -> bool:
        """Read the secret again and return whether it has changed. On failure the old secret stays in use. Blocks."""
        before = self._material
        with self._lock:
            if self._material is not before:
                # Another thread has just read the secret.
                return True
            try:
                material = self._read()
                if material != before:
                    self._context, self._material = self._build(material), material
            except TikvError as error:
                logger.warning("cannot read the TLS secret again, the old certificates stay in use: %s", error)
            self._looked_at = monotonic()
            return self._material is not before

    def write(self, folder: str) -> TLS:
        """Write the certificates to files in `folder`."""
        return _write(self._material, folder)

    def _read(self) -> tuple[bytes, bytes, bytes]:
        pair = self._get(self._names.pair)
        ca = pair if self._names.ca == self._names.pair else self._get(self._names.ca)
        return _field(ca, "ca.crt"), _field(pair, "tls.crt"), _field(pair, "tls.key")

    def _get(self, name: str) -> Secret:
        try:
            return self._client.resources(Secret).get(name)
        except NotFound:
            raise ConfigError(
                f"the cluster uses TLS, but there is no secret {name!r} in namespace {self._client.namespace!r} with a "
                "client certificate: create it, or name files with ?ca=...&cert=...&key=..."
            ) from None

    def _build(self, material: tuple[bytes, bytes, bytes]) -> ssl.SSLContext:
        # The ssl module reads files only.
        with tempfile.TemporaryDirectory(prefix="pytikv-") as folder:
            try:
                return load_client_tls(_write(material, folder)).context()
            except ConfigError as error:
                message = str(error).replace(f"{folder}/", "")
                raise ConfigError(f"secret {self._names.pair!r}: {message}") from None


def _write(material: tuple[bytes, bytes, bytes], folder: str) -> TLS:
    paths = [Path(folder, name) for name in ("ca.crt", "tls.crt", "tls.key")]
    for path, data in zip(paths, material, strict=True):
        path.write_bytes(data)
    return TLS(*map(str, paths))


def _field(secret: Secret, name: str) -> bytes:
    data = (secret.data or {}).get(name)
    if data is None:
        raise ConfigError(f"secret {secret.name!r} has no {name}")
    try:
        return base64.b64decode(data, validate=True)
    except binascii.Error:
        raise ConfigError(f"secret {secret.name!r}: {name} is not base64") from None
