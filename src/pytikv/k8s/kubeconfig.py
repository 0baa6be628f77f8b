"""Finds the address of the Kubernetes API and the credentials, in the pod's service account or in a kubeconfig.

The order is: the file that the caller names, the files in ``KUBECONFIG``, the service account of the pod (unless the
caller names a context), and ``~/.kube/config``. As in kubectl, the first file that defines a name has precedence, and
files that do not exist are skipped.
"""

import base64
import json
import logging
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlsplit

import msgspec

from pytikv._support.files import is_absent
from pytikv.codec.address import is_loopback_host
from pytikv.errors import ConfigError
from pytikv.k8s.yaml_documents import load_first_document
from pytikv.settings.kinds import relatives

logger: Final = logging.getLogger("pytikv")

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_DEFAULT: Final = "~/.kube/config"
_LOGIN_EXTENSION: Final = "client.authentication.k8s.io/exec"


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """Address and credentials of the API. PEM data is text. `source` says where they were read, for messages."""

    server: str
    namespace: str
    source: str
    context: str | None = None
    """The context in the kubeconfig. None for the service account of a pod."""
    ca: str | None = None
    verify: bool = True
    server_name: str | None = None
    proxy: str | None = None
    cert: str | None = None
    key: str | None = None
    token: str | None = None
    token_file: Path | None = None
    basic: tuple[str, str] | None = None
    is_in_pod: bool = False
    ignored_file: str | None = None
    """The kubeconfig that kubectl would use instead of the pod's service account."""
    login: ExecLogin | None = None
    headers: tuple[tuple[str, str], ...] = ()
    """The user and the groups to impersonate."""
    login_config: Any = None
    """The cluster's configuration for the login program."""

    def __repr__(self) -> str:
        # The credentials are left out.
        return f"Access({self.server!r}, {self.source!r})"


def find_access(context: str | None = None, kubeconfig: str | os.PathLike[str] | None = None) -> Access:
    """Return address and credentials of the API. The module's docstring describes the order. Raises ConfigError."""
    host = os.environ.get("KUBERNETES_SERVICE_HOST")
    listed = os.environ.get("KUBECONFIG")
    if context is None and kubeconfig is None and not listed and host and (SERVICE_ACCOUNT / "token").exists():
        return _from_pod(SERVICE_ACCOUNT, host, os.environ.get("KUBERNETES_SERVICE_PORT", "443"))
    if kubeconfig is not None:
        paths = [Path(kubeconfig)]
    else:
        paths = [Path(path) for path in (listed or _DEFAULT).split(os.pathsep) if path]
    paths = [path.expanduser() for path in paths]
    # A pipe, as from `<(command)` in a shell, counts as a file.
    # An unreadable file is not skipped, because the next file may select another cluster.
    found = [path for path in paths if not (is_absent(path) or path.is_dir() or path.is_char_device())]
    if not found:
        names = ", ".join(map(str, paths))
        if host and (SERVICE_ACCOUNT / "token").exists():
            advice = "to use the pod's service account, unset KUBECONFIG and name no file or context"
            raise ConfigError(f"there is no kubeconfig at {names}; {advice}")
        raise ConfigError(
            f"there is no kubeconfig at {names}, and no service account of a pod: set KUBECONFIG, or name a file"
        )
    return _from_files(found, context)


def _from_pod(account: Path, host: str, port: str) -> Access:
    where = f"[{host}]" if ":" in host else host
    namespace = account / "namespace"
    default = os.path.expanduser(_DEFAULT)
    return Access(
        server=f"https://{where}:{port}",
        namespace=namespace.read_text("utf-8").strip() if namespace.exists() else "default",
        source=f"the service account in {account}",
        ca=_read(account / "ca.crt"),
        token_file=account / "token",
        is_in_pod=True,
        ignored_file=default if os.path.isfile(default) else None,
    )


def _from_files(paths: Sequence[Path], context: str | None) -> Access:
    files = [load(path) for path in paths]
    where = ", ".join(map(str, paths))
    clusters = {one.name: one.cluster for file in reversed(files) for one in file.clusters or ()}
    users = {one.name: one.user for file in reversed(files) for one in file.users or ()}
    contexts = {one.name: one.context for file in reversed(files) for one in file.contexts or ()}
    name = context or next((file.current_context for file in files if file.current_context), None)
    if name is None:
        raise ConfigError(f"{where} has no current context: name one{_known(contexts)}")
    chosen = _pick(contexts, name, "context", where)
    source = f"context {name!r} of {where}"
    cluster = _pick(clusters, chosen.cluster, "cluster", source)
    user = _pick(users, chosen.user, "user", source) if chosen.user else UserEntry()
    access = _server(cluster, chosen.namespace or "default", name, source)
    return _with_user(access, user)


def _server(cluster: ClusterEntry, namespace: str, context: str, source: str) -> Access:
    if not cluster.server.startswith(("https://", "http://")) or not _host(cluster.server):
        raise ConfigError(f"{source}: the cluster's server must be a URL, not {cluster.server!r}")
    extensions = {one.get("name"): one.get("extension") for one in cluster.extensions or ()}
    return Access(
        server=cluster.server.rstrip("/"),
        namespace=namespace,
        source=source,
        context=context,
        ca=_pem(cluster.certificate_authority_data, cluster.certificate_authority, f"{source}: certificate-authority"),
        verify=not cluster.insecure_skip_tls_verify,
        server_name=cluster.tls_server_name,
        proxy=cluster.proxy_url,
        login_config=extensions.get(_LOGIN_EXTENSION),
    )


def _with_user(access: Access, user: UserEntry) -> Access:
    """Add the credentials. As in kubectl, the login program is used only if there are no other credentials."""
    source = access.source
    access = msgspec.structs.replace(access, headers=tuple(_impersonation(user)))
    is_local = is_loopback(access.server) and (access.proxy is None or is_loopback(access.proxy))
    if access.server.startswith("http://") and not is_local:
        if user != UserEntry():
            logger.warning("%s: no credentials are sent to %s, because it does not use TLS", source, access.server)
        return access
    cert = _pem(user.client_certificate_data, user.client_certificate, f"{source}: client-certificate")
    key = _pem(user.client_key_data, user.client_key, f"{source}: client-key")
    if (cert is None) != (key is None):
        raise ConfigError(f"{source}: client certificate and client key must be given together")
    token = user.token
    if user.auth_provider is not None and not (token or user.token_file):
        token = _id_token(user.auth_provider, source)
    return msgspec.structs.replace(
        access,
        cert=cert,
        key=key,
        token=token,
        token_file=None if user.token_file is None else Path(user.token_file),
        basic=(user.username, user.password or "") if user.username else None,
        login=None if token or user.token_file or user.username or cert else user.exec,
    )


def _impersonation(user: UserEntry) -> Iterator[tuple[str, str]]:
    if user.act_as:
        yield "Impersonate-User", user.act_as
    if user.act_as_uid:
        yield "Impersonate-Uid", user.act_as_uid
    yield from (("Impersonate-Group", group) for group in user.act_as_groups or ())
    for name, values in (user.act_as_extra or {}).items():
        yield from ((f"Impersonate-Extra-{quote(name, safe='')}", value) for value in values)


def _id_token(provider: AuthProvider, source: str) -> str:
    """Return the token that kubectl has stored for an OpenID Connect login, if it is still valid."""
    if provider.name != "oidc":
        raise ConfigError(f"{source}: auth-provider {provider.name!r} is not supported; log in with an exec plugin")
    token = provider.config.get("id-token", "")
    try:
        claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
        is_valid = claims["exp"] > time.time()
    except ValueError, LookupError, TypeError:
        is_valid = False
    if not is_valid:
        raise ConfigError(
            f"{source}: the id-token is missing or has expired; any kubectl command renews it, as does an exec plugin"
        )
    return token


def is_loopback(url: str) -> bool:
    """Return whether a URL names this machine."""
    return is_loopback_host(_host(url))


def _host(url: str) -> str:
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""


def _pem(data: str | None, path: str | None, what: str) -> str | None:
    if data:
        try:
            return base64.b64decode("".join(data.split()), validate=True).decode()
        except ValueError:
            raise ConfigError(f"{what}-data is not PEM text in base64") from None
    return _read(Path(path)) if path else None


def _read(path: Path) -> str:
    try:
        return path.read_text("utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"cannot read {path}: {getattr(error, 'strerror', None) or error}") from None


def _pick[T](table: Mapping[str, T], name: str, what: str, where: str) -> T:
    if name not in table:
        raise ConfigError(f"{where} has no {what} {name!r}{relatives(name, table) or _known(table)}")
    return table[name]


def _known(table: Mapping[str, Any]) -> str:
    return f"; it has {', '.join(sorted(table))}" if table else ""


# --- kubeconfig file --------------------------------------------------------------------------------------------------
# Reads one kubeconfig file in all forms that kubectl reads.
#
# The file is JSON or YAML, in UTF-8 or UTF-16. An empty value means the same as a missing value, and a relative path is
# relative to the file. Source of the format: client-go tools/clientcmd (api/v1/types.go, loader.go).


class ExecLogin(msgspec.Struct, frozen=True, rename="camel"):
    """A program that returns credentials (a client-go credential plugin)."""

    api_version: str
    command: str
    args: list[str] | None = None
    env: list[dict[str, str]] | None = None
    install_hint: str | None = None
    interactive_mode: str | None = None
    provide_cluster_info: bool = False


class ClusterEntry(msgspec.Struct, rename="kebab"):
    """An API server."""

    server: str = ""
    certificate_authority: str | None = None
    certificate_authority_data: str | None = None
    insecure_skip_tls_verify: bool = False
    tls_server_name: str | None = None
    proxy_url: str | None = None
    extensions: list[dict[str, Any]] | None = None


class AuthProvider(msgspec.Struct):
    """A login method that is built into kubectl. Only `oidc` still exists."""

    name: str = ""
    config: dict[str, str] = {}


class UserEntry(msgspec.Struct, rename="kebab"):
    """Credentials."""

    client_certificate: str | None = None
    client_certificate_data: str | None = None
    client_key: str | None = None
    client_key_data: str | None = None
    token: str | None = None
    token_file: str | None = msgspec.field(name="tokenFile", default=None)
    username: str | None = None
    password: str | None = None
    exec: ExecLogin | None = None
    auth_provider: AuthProvider | None = None
    act_as: str | None = msgspec.field(name="as", default=None)
    act_as_groups: list[str] | None = msgspec.field(name="as-groups", default=None)
    act_as_uid: str | None = msgspec.field(name="as-uid", default=None)
    act_as_extra: dict[str, list[str]] | None = msgspec.field(name="as-user-extra", default=None)


class ContextEntry(msgspec.Struct, rename="kebab"):
    """A server, a user and a namespace that belong together."""

    cluster: str = ""
    user: str = ""
    namespace: str | None = None


class _NamedCluster(msgspec.Struct):
    name: str = ""
    cluster: ClusterEntry = msgspec.field(default_factory=ClusterEntry)


class _NamedUser(msgspec.Struct):
    name: str = ""
    user: UserEntry = msgspec.field(default_factory=UserEntry)


class _NamedContext(msgspec.Struct):
    name: str = ""
    context: ContextEntry = msgspec.field(default_factory=ContextEntry)


class Kubeconfig(msgspec.Struct, rename="kebab"):
    """The content of a file."""

    clusters: list[_NamedCluster] | None = None
    users: list[_NamedUser] | None = None
    contexts: list[_NamedContext] | None = None
    current_context: str | None = None


def load(path: Path) -> Kubeconfig:
    """Return the content of a file, with absolute paths. Raises ConfigError."""
    try:
        file = msgspec.convert(_without_empty(load_first_document(path) or {}), Kubeconfig)
    except msgspec.ValidationError as error:
        raise ConfigError(f"{path} is not a kubeconfig: {error}") from None
    folder = path.absolute().parent
    for cluster in file.clusters or ():
        _resolve(folder, cluster.cluster, "certificate_authority")
    for user in (one.user for one in file.users or ()):
        _resolve(folder, user, "client_certificate", "client_key", "token_file")
        if user.exec is not None and os.sep in user.exec.command:
            user.exec = msgspec.structs.replace(user.exec, command=str(folder / user.exec.command))
    return file


def _without_empty(value: Any) -> Any:
    """Remove empty fields. Extensions belong to other programs and stay as they are."""
    if isinstance(value, list):
        return [_without_empty(one) for one in value]
    if not isinstance(value, dict):
        return value
    kept = {name: one for name, one in value.items() if one not in (None, "")}
    return {name: one if name == "extensions" else _without_empty(one) for name, one in kept.items()}


def _resolve(folder: Path, entry: ClusterEntry | UserEntry, *names: str) -> None:
    for name in names:
        if getattr(entry, name):
            setattr(entry, name, str(folder / getattr(entry, name)))
