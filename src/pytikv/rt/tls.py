"""TLS contexts with ALPN `h2`, loaded from files and reloaded when the files change.

Each new connection checks the inode, size, modification and change time of the files and loads them again if something
changed, so a renewed certificate needs no restart. A check costs one `stat` for each file, microseconds compared with a
handshake. Open connections keep their old certificate. `HeldTls` is renewed in the same way, but from memory.

If changed files cannot be used, for example because the new key is still missing, the last good context stays in use
and one warning is logged. The files are loaded again after their next change.

At the start, every problem is a `ConfigError` that names the file. The oldest supported version is TLS 1.2. A client
always verifies the certificate chain and the host name.
"""

from __future__ import annotations

import dataclasses
import logging
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

from pytikv.errors import ConfigError
from pytikv.rt.locks import OuterMutex

if TYPE_CHECKING:
    import ssl


logger: Final = logging.getLogger("pytikv")

_ALPN: Final = ["h2"]

Fingerprint = tuple[tuple[int, int, int, int] | None, ...]


@dataclasses.dataclass(frozen=True, slots=True)
class TLS:
    """Paths of PEM files: the trusted CA (None: the system's), and this side's certificate and key."""

    ca: str | None = None
    cert: str | None = None
    key: str | None = None


@dataclasses.dataclass(frozen=True, slots=True)
class Pems:
    """The contents of the three files of a `TLS`."""

    ca: bytes
    cert: bytes
    key: bytes = dataclasses.field(repr=False)


class HeldTls(TLS):
    """Certificates in the memory of this process. `read` returns the latest, and must not block.

    The paths only name them in messages. Files exist just while the ssl module loads them, so a process that is killed
    leaves no key behind.
    """

    __slots__ = ("read",)
    read: Callable[[], Pems]

    def __init__(self, read: Callable[[], Pems]) -> None:
        super().__init__("ca.crt", "tls.crt", "tls.key")
        object.__setattr__(self, "read", read)


class TlsContext(Protocol):
    """What `Runtime.connect` and `Runtime.listen` need to use TLS."""

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection."""
        ...

    @property
    def server_name(self) -> str | None:
        """The name to verify, or None for the host connected to."""
        ...


class FileTlsContext:
    """A `TlsContext` loaded from files. Thread-safe."""

    def __init__(self, files: TLS, *, server_side: bool, require_client_cert: bool, server_name: str | None) -> None:
        self._files = files
        self._server_side = server_side
        self._require_client_cert = require_client_cert
        self.server_name = server_name
        """The name to verify, or None for the host connected to."""
        self._lock = OuterMutex()
        self._seen = self._fingerprint()
        self._context = self._build()

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection. Reloads changed files."""
        with self._lock:
            seen = self._fingerprint()
            if seen != self._seen:
                try:
                    self._context = self._build()
                except ConfigError as error:
                    logger.warning("the changed TLS files cannot be used, so the old ones stay in use: %s", error)
                except OSError as error:
                    # The certificates are not at fault, so the next connection tries again.
                    logger.warning("the renewed certificates cannot be loaded yet: %s", error)
                    return self._context
                self._seen = seen
            return self._context

    def _fingerprint(self) -> Fingerprint | Pems:
        if isinstance(self._files, HeldTls):
            return self._files.read()
        return tuple(_stat(path) for path in (self._files.ca, self._files.cert, self._files.key))

    def _build(self) -> ssl.SSLContext:
        if not isinstance(self._files, HeldTls):
            return self._load(self._files)
        import tempfile

        with tempfile.TemporaryDirectory(prefix="pytikv-") as folder:
            try:
                return self._load(_written(self._files, folder))
            except ConfigError as error:
                raise ConfigError(str(error).replace(folder + os.sep, "")) from None

    def _load(self, files: TLS) -> ssl.SSLContext:
        import ssl

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if self._server_side else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_alpn_protocols(_ALPN)
        # An intermediate authority in the CA file is trusted without its root, as by TiKV and by Go.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        _load_ca(context, files.ca, system=not self._server_side)
        _load_pair(context, files.cert, files.key)
        if self._server_side and self._require_client_cert:
            context.verify_mode = ssl.CERT_REQUIRED
        return context


def load_client_tls(files: TLS, server_name: str | None = None) -> FileTlsContext:
    """Return the context for outgoing connections. `cert` and `key` enable mutual TLS.

    Args:
        files: PEM files; without `ca` the system's trust store is used.
        server_name: the name to verify instead of the host connected to.

    Raises ConfigError, which names the file.
    """
    if (files.cert is None) != (files.key is None):
        raise ConfigError("a client certificate needs both cert and key")
    return FileTlsContext(files, server_side=False, require_client_cert=False, server_name=server_name)


def load_server_tls(files: TLS, require_client_cert: bool = False) -> FileTlsContext:
    """Return the context for accepted connections.

    Args:
        files: PEM files; `cert` and `key` are required, `ca` signs the clients' certificates.
        require_client_cert: reject clients without a certificate signed by `ca` (mutual TLS).

    Raises ConfigError, which names the file or option.
    """
    if files.cert is None or files.key is None:
        raise ConfigError("a TLS server needs both cert and key")
    if require_client_cert and files.ca is None:
        raise ConfigError("requiring client certificates needs ca, to verify them")
    return FileTlsContext(files, server_side=True, require_client_cert=require_client_cert, server_name=None)


def read_certificate(files: TLS) -> bytes:
    """Return this side's certificate in PEM, or nothing if there is none. Blocks."""
    if isinstance(files, HeldTls):
        return files.read().cert
    if files.cert is None:
        return b""
    with open(files.cert, "rb") as file:
        return file.read()


def _written(held: HeldTls, folder: str) -> TLS:
    paths = [os.path.join(folder, str(name)) for name in (held.ca, held.cert, held.key)]
    for path, data in zip(paths, dataclasses.astuple(held.read()), strict=True):
        with open(path, "wb") as file:
            file.write(data)
    return TLS(*paths)


def _stat(path: str | None) -> tuple[int, int, int, int] | None:
    if path is None:
        return None
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_ctime_ns, found.st_size


def _load_ca(context: ssl.SSLContext, path: str | None, *, system: bool) -> None:
    if path is None:
        if system:
            context.load_default_certs()
        return
    _check_readable("ca", path)
    try:
        context.load_verify_locations(cafile=path)
    except OSError as error:
        raise ConfigError(f"TLS ca {path} contains no PEM certificate ({_reason(error)})") from error


def _load_pair(context: ssl.SSLContext, cert: str | None, key: str | None) -> None:
    if cert is None or key is None:
        return
    _check_readable("cert", cert)
    _check_readable("key", key)
    try:
        # Without a password callback, OpenSSL would ask for the password of an encrypted key on the terminal.
        context.load_cert_chain(cert, key, password=_no_password)
    except (OSError, ValueError) as error:
        if "KEY_VALUES_MISMATCH" in str(error).upper().replace(" ", "_"):
            raise ConfigError(f"TLS key {key} does not belong to cert {cert}") from error
        raise ConfigError(f"TLS cert {cert} with key {key} cannot be loaded ({_reason(error)})") from error


def _no_password() -> str:
    raise ValueError("encrypted keys are not supported")


def _check_readable(option: str, path: str) -> None:
    try:
        with open(path, "rb"):
            pass
    except OSError as error:
        raise ConfigError(f"TLS {option} {path}: {error.strerror or error}") from error


def _reason(error: Exception) -> str:
    return getattr(error, "reason", None) or str(error)
