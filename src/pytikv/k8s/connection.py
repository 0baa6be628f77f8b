"""The settings of an HTTP client for the Kubernetes API: TLS, proxy and credentials."""

import asyncio
import base64
import datetime
import importlib.util
import json
import os
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Callable, Generator
from pathlib import Path
from typing import Any, Final

import httpx2
import msgspec

from pytikv._version import __version__
from pytikv.errors import ConfigError
from pytikv.k8s.kubeconfig import Access, ExecLogin, is_loopback
from pytikv.rt.locks import OuterMutex


class _Login(httpx2.Auth):
    """Adds the credentials of a login program to each request. If the API refuses them, the program runs again."""

    def __init__(self, access: Access, login: ExecCredentials, context: ssl.SSLContext) -> None:
        self._access = access
        self._login = login
        self._context = context
        self._loaded: Secrets | None = None

    def sync_auth_flow(self, request: httpx2.Request) -> Generator[httpx2.Request, httpx2.Response]:
        """Authorize a request, and again after a 401."""
        secrets = self._login.get()
        self._use(request, secrets)
        response = yield request
        if response.status_code == 401:
            self._use(request, self._login.get(refused=secrets))
            yield request

    async def async_auth_flow(self, request: httpx2.Request) -> AsyncGenerator[httpx2.Request, httpx2.Response]:
        """Like `sync_auth_flow`, but without blocking the event loop while the login program runs."""
        secrets = await asyncio.to_thread(self._login.get)
        self._use(request, secrets)
        response = yield request
        if response.status_code == 401:
            self._use(request, await asyncio.to_thread(self._login.get, secrets))
            yield request

    def _use(self, request: httpx2.Request, secrets: Secrets) -> None:
        if secrets.client_certificate_data and secrets.client_key_data:
            if self._loaded is not secrets:
                what = f"{self._access.source}: the login program's output"
                _load_pair(self._context, secrets.client_certificate_data, secrets.client_key_data, what)
                self._loaded = secrets
            # A reused connection would keep the old certificate. A WebSocket's connection is never reused.
            if "Upgrade" not in request.headers:
                request.headers["Connection"] = "close"
        _authorize(request, self._access, secrets.token)


def _auth(access: Access, context: ssl.SSLContext) -> httpx2.Auth | Callable[[httpx2.Request], httpx2.Request]:
    if access.login is not None:
        return _Login(access, ExecCredentials(access, access.login), context)
    return lambda request: _authorize(request, access, _token(access))


def _authorize(request: httpx2.Request, access: Access, token: str | None) -> httpx2.Request:
    if token:
        request.headers["Authorization"] = f"Bearer {token}"
    elif access.basic is not None:
        user = ":".join(access.basic).encode()
        request.headers["Authorization"] = f"Basic {base64.b64encode(user).decode()}"
    return request


def _token(access: Access) -> str | None:
    if access.token_file is None:
        return access.token
    try:
        # The file is read each time, because the kubelet renews the token.
        return access.token_file.read_text("utf-8").strip()
    except OSError as error:
        if access.token:
            return access.token
        raise ConfigError(f"cannot read the token in {access.token_file}: {error.strerror}") from None


def _tls(access: Access) -> ssl.SSLContext:
    context = ssl.create_default_context()
    if not access.verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif access.ca is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        _load_ca(context, access.ca, f"{access.source}: the certificate authority")
    # An intermediate authority is trusted without its root, as by kubectl.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if access.cert is not None and access.key is not None:
        _load_pair(context, access.cert, access.key, f"{access.source}: the client certificate")
    return context


def settings(access: Access) -> dict[str, Any]:
    """Return the arguments of an httpx2 client for `access`. Raises ConfigError."""
    context = _tls(access)
    headers = [("User-Agent", f"pytikv/{__version__}"), ("Accept", "application/json"), *access.headers]
    try:
        proxy = None if access.proxy is None else httpx2.Proxy(access.proxy)
    except (ValueError, httpx2.InvalidURL) as error:
        raise ConfigError(f"{access.source}: proxy-url: {error}") from None
    if proxy is not None and proxy.url.scheme.startswith("socks") and importlib.util.find_spec("socksio") is None:
        raise ConfigError(f'{access.source}: a SOCKS proxy needs socksio: pip install "pytikv[k8s]"')
    return {
        "base_url": access.server,
        "verify": context,
        "auth": _auth(access, context),
        "headers": headers,
        "proxy": proxy,
        # Connections to this machine use no proxy.
        "trust_env": not is_loopback(access.server),
    }


def _load_ca(context: ssl.SSLContext, ca: str, what: str) -> None:
    """Trust the certificates in `ca`. Raises ConfigError with a message that begins with `what`."""
    try:
        context.load_verify_locations(cadata=ca)
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"{what} contains no PEM certificate ({getattr(error, 'reason', None) or error})") from None


def _load_pair(context: ssl.SSLContext, cert: str, key: str, what: str) -> None:
    """Use `cert` from the next handshake on. Raises ConfigError with a message that begins with `what`.

    Python's ssl module reads client certificates from files only. The temporary files are readable by this user only,
    and are deleted before this returns.
    """
    with tempfile.TemporaryDirectory(prefix="pytikv-") as folder:
        cert_path, key_path = Path(folder, "tls.crt"), Path(folder, "tls.key")
        cert_path.write_text(cert, "utf-8", newline="")
        key_path.write_text(key, "utf-8", newline="")
        try:
            context.load_cert_chain(cert_path, key_path, password=_refuse)
        except (ssl.SSLError, ValueError) as error:
            reason = getattr(error, "reason", None) or error
            raise ConfigError(f"{what}: certificate and key cannot be loaded ({reason})") from None


def _refuse() -> str:
    raise ValueError("the key is encrypted, which is not supported")


# --- login ------------------------------------------------------------------------------------------------------------
# Runs programs that return credentials: client-go's exec plugins, `client.authentication.k8s.io/v1` and `v1beta1`.
#
# The credentials are reused until they expire or the API refuses them. The program shares our standard error, where it
# may tell the user how to log in. Source of the formats: client-go pkg/apis/clientauthentication/v1.

_VERSIONS: Final = ("client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1")
_TIMEOUT_S: Final = 120.0  # the user may have to log in with a browser


class Secrets(msgspec.Struct, frozen=True, rename="camel"):
    """The result of a login program: a token, a certificate with its key, or both."""

    token: str | None = None
    client_certificate_data: str | None = None
    client_key_data: str | None = None
    expiration_timestamp: datetime.datetime | None = None

    def __repr__(self) -> str:
        return "Secrets(...)"


class _Answer(msgspec.Struct, rename="camel"):
    api_version: str
    status: Secrets | None = None


class ExecCredentials:
    """Runs the login program when credentials are needed. Thread-safe."""

    def __init__(self, access: Access, login: ExecLogin) -> None:
        if login.api_version not in _VERSIONS:
            raise ConfigError(f"{access.source}: exec has apiVersion {login.api_version!r}; supported: {_VERSIONS}")
        self._access = access
        self._login = login
        self._lock = OuterMutex()
        self._secrets: Secrets | None = None

    def get(self, refused: Secrets | None = None) -> Secrets:
        """Return valid credentials, but not those that the API `refused`. Blocks while the program runs."""
        with self._lock:
            if self._secrets is None or self._secrets is refused or _has_expired(self._secrets):
                self._secrets = self._run()
            return self._secrets

    def _run(self) -> Secrets:
        login, what = self._login, f"{self._access.source}: the login program {self._login.command!r}"
        is_interactive = login.interactive_mode != "Never" and sys.stdin is not None and sys.stdin.isatty()
        if login.interactive_mode == "Always" and not is_interactive:
            raise ConfigError(f"{what} needs a terminal")
        environment = {**os.environ, **{one.get("name", ""): one.get("value", "") for one in login.env or ()}}
        environment["KUBERNETES_EXEC_INFO"] = json.dumps(self._info(is_interactive))
        try:
            done = subprocess.run(
                [login.command, *(login.args or ())],
                env=environment,
                stdin=None if is_interactive else subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                timeout=_TIMEOUT_S,
                check=False,
            )
        except FileNotFoundError:
            hint = f"; {' '.join(login.install_hint.split())}" if login.install_hint else ""
            raise ConfigError(f"{what} is not installed{hint}") from None
        except OSError as error:
            raise ConfigError(f"{what} cannot be run: {error.strerror}") from None
        except subprocess.TimeoutExpired:
            raise ConfigError(f"{what} did not end within {_TIMEOUT_S:.0f} s") from None
        if done.returncode:
            raise ConfigError(f"{what} failed with exit code {done.returncode}; its messages are on standard error")
        return self._read(done.stdout, what)

    def _read(self, output: bytes, what: str) -> Secrets:
        try:
            answer = msgspec.json.decode(output, type=_Answer)
        except msgspec.DecodeError as error:
            # The error's text contains positions, but no secret values.
            raise ConfigError(f"{what} did not return an ExecCredential: {error}") from None
        if answer.api_version != self._login.api_version:
            raise ConfigError(f"{what} answered in {answer.api_version}, not in {self._login.api_version}")
        secrets = answer.status
        if secrets is None or not (secrets.token or secrets.client_certificate_data):
            raise ConfigError(f"{what} returned neither a token nor a certificate")
        if (secrets.client_certificate_data is None) != (secrets.client_key_data is None):
            raise ConfigError(f"{what} returned a certificate without its key, or a key without its certificate")
        return secrets

    def _info(self, is_interactive: bool) -> dict[str, Any]:
        spec: dict[str, Any] = {"interactive": is_interactive}
        access = self._access
        if self._login.provide_cluster_info:
            cluster = {
                "server": access.server,
                "tls-server-name": access.server_name,
                "insecure-skip-tls-verify": not access.verify,
                "certificate-authority-data": None if access.ca is None else _base64(access.ca),
                "proxy-url": access.proxy,
                "config": access.login_config,
            }
            spec["cluster"] = {name: value for name, value in cluster.items() if value}
        return {"apiVersion": self._login.api_version, "kind": "ExecCredential", "spec": spec}


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _has_expired(secrets: Secrets) -> bool:
    end = secrets.expiration_timestamp
    return end is not None and end.timestamp() <= time.time()
