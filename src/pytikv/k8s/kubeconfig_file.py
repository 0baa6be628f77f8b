"""Reads one kubeconfig file in all forms that kubectl reads.

The file is JSON or YAML, in UTF-8 or UTF-16. An empty value means the same as a missing value, and a relative path is
relative to the file. Source of the format: client-go tools/clientcmd (api/v1/types.go, loader.go).
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import yaml  # type: ignore[import-untyped]  # it has no annotations

from pytikv.errors import ConfigError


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


class _Loader(yaml.SafeLoader):  # type: ignore[misc]  # yaml has no annotations
    """Reads dates and `!!binary` as text, because kubectl converts the file to JSON."""


def _binary_text(loader: Any, node: Any) -> str:
    return str(loader.construct_yaml_binary(node), errors="replace")


_Loader.add_constructor("tag:yaml.org,2002:timestamp", _Loader.construct_yaml_str)
_Loader.add_constructor("tag:yaml.org,2002:binary", _binary_text)


def load(path: Path) -> Kubeconfig:
    """Return the content of a file, with absolute paths. Raises ConfigError."""
    try:
        file = msgspec.convert(_without_empty(_load(path, _first_document) or {}), Kubeconfig)
    except RecursionError as error:
        raise ConfigError(f"{path} is not YAML: {_problem(error)}") from None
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


def load_document(path: Path) -> Any:
    """Return the only document of any YAML or JSON file. Raises ConfigError."""
    documents = _load(path, lambda found: [one for one in found if one is not None])
    if len(documents) != 1:
        raise ConfigError(f"{path} must have one document, but it has {len(documents)}")
    return documents[0]


def _first_document(documents: Iterator[Any]) -> Any:
    """Return what kubectl reads of a kubeconfig."""
    return next(documents, None)


def _load(path: Path, choose: Callable[[Iterator[Any]], Any]) -> Any:
    try:
        return _parse(path.read_bytes(), choose)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from None
    except (yaml.YAMLError, RecursionError) as error:
        raise ConfigError(f"{path} is not YAML: {_problem(error)}") from None


def _parse(data: bytes, choose: Callable[[Iterator[Any]], Any]) -> Any:
    # JSON comes first, because it may be indented with tabs, which YAML forbids.
    with contextlib.suppress(ValueError):
        return choose(iter([json.loads(data)]))
    documents: Any = yaml.load_all(data, _Loader)
    with contextlib.closing(documents):
        return choose(documents)


def _problem(error: Exception) -> str:
    """Describe a syntax error without quoting the file, which contains credentials."""
    mark = getattr(error, "problem_mark", None)
    problem = getattr(error, "problem", None) or str(error).splitlines()[0]
    return problem if mark is None else f"{problem} in line {mark.line + 1}"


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
