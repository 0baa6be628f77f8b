"""Parses the target of `connect`.

Accepted are ``embedded://:memory:`` (a private store), ``embedded://:memory:NAME`` (shared within the process),
``embedded:///absolute/path`` (or ``embedded://relative/path``), ``tikv://HOST[:PORT],HOST[:PORT]/KEYSPACE``,
``k8s://NAMESPACE/CLUSTER/KEYSPACE``, a plain ``HOST:PORT`` list as in other clients, and a list of such endpoints with
or without ``http://`` or ``https://``. IPv6 addresses are in brackets. The query has options of `ClientConfig`,
percent-encoded.

Every mistake is a `ConfigError`. Messages and the `repr` of a `Target` never contain a possible password: the text
between an endpoint's first colon and its end or an ``@``, and parameters with such names. `redacted` does this for the
text of a target.
"""

import dataclasses
import re
import urllib.parse
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, Literal

from pytikv._support.files import is_absent, path_in_url
from pytikv.codec.address import is_loopback_host, join_address
from pytikv.errors import ConfigError, WrongType
from pytikv.settings.kinds import boolean, is_secret

DEFAULT_PD_PORT: Final = 2379
_MEMORY: Final = ":memory:"
_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://(.*)", re.DOTALL)
_PATH = re.compile(r"\.{0,2}[/\\]|[A-Za-z]:(\\|/(?!/))")
_WITHOUT_SLASHES = re.compile(r"(embedded|tikv|k8s):(?!\d*(,|\Z))", re.IGNORECASE)  # tikv:2379 is a host with its port
_HOST = re.compile(r"([A-Za-z0-9_-]{1,63}\.)*[A-Za-z0-9_-]{1,63}\.?\Z")
_IPV6 = re.compile(r"[0-9A-Fa-f:.]+(%[A-Za-z0-9._-]+)?\Z")
_KUBERNETES = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?\Z")
_PARAMETER = re.compile(r"(?<=[?&])([^=&]*)=([^&]*)")
_NO_USER: Final = "a target must not contain a user name or password; use TLS certificates (ca, cert, key)"


@dataclasses.dataclass(frozen=True, slots=True, repr=False)
class Target:
    """A parsed target.

    `endpoints`: PD's addresses as ``host:port``. `path`: the directory of an embedded store, or None for a store in
    memory. `name`: the name of a shared store in memory, or None. `query`: the options in the URL.

    For ``k8s``, `namespace` and `name` are those of the cluster, and `context` is a context of the kubeconfig. With
    `port_forward`, connections use the API server of Kubernetes.

    `members` and `cluster_id` are what an open client knows of PD, for a further client. The endpoints may be outdated.
    """

    scheme: Literal["embedded", "tikv", "k8s"]
    endpoints: tuple[str, ...] = ()
    keyspace: str | None = None
    path: str | None = None
    name: str | None = None
    query: Mapping[str, str] = dataclasses.field(default_factory=dict)
    namespace: str = ""
    context: str | None = None
    port_forward: bool = False
    members: tuple[str, ...] = ()
    cluster_id: int = 0

    @property
    def is_private(self) -> bool:
        """Whether this is a store in memory that only one client can open."""
        return self.scheme == "embedded" and self.path is None and self.name is None

    def is_missing(self) -> bool:
        """Return whether this is an embedded store on disk that does not exist."""
        # Every RocksDB directory has this file.
        return self.path is not None and is_absent(Path(self.path, "CURRENT"))

    def __str__(self) -> str:
        """The target without its query, for messages."""
        keyspace = f"/{self.keyspace}" if self.keyspace else ""
        if self.scheme == "tikv":
            return f"tikv://{','.join(self.endpoints)}{keyspace}"
        if self.scheme == "k8s":
            return f"k8s://{self.namespace}/{self.name}{keyspace}"
        return f"embedded://{self.path if self.path is not None else _MEMORY + (self.name or '')}"

    def __repr__(self) -> str:
        query = "&".join(f"{name}={'***' if is_secret(name) else value}" for name, value in self.query.items())
        return f"Target({str(self) + ('?' + query if query else '')!r})"


def redacted(target: str) -> str:
    """Hide possible secrets in the text of a target: everything before the last `@`, and secret parameters.

    >>> redacted("tikv://me:hunter2@pd1:2379?timeout=5&token=abc")
    'tikv://***@pd1:2379?timeout=5&token=***'
    """
    match = _SCHEME.match(target)
    scheme, rest = (match[1] + "://", match[2]) if match else ("", target)
    if scheme.lower() != "embedded://" and "@" in rest:
        rest = "***@" + rest.rpartition("@")[2]
    return scheme + _PARAMETER.sub(lambda m: f"{m[1]}=***" if is_secret(m[1]) else m[0], rest)


def parse_target(target: str | Sequence[str]) -> Target:
    """Parse a target. Raises ConfigError, and WrongType if the argument is neither a string nor a list of strings.

    >>> parse_target("tikv://[::1]:2379,pd2/shop?timeout=1.5").endpoints
    ('[::1]:2379', 'pd2:2379')
    """
    if isinstance(target, str):
        match = _SCHEME.match(target)
        if match is None and (scheme := _WITHOUT_SLASHES.match(target)):
            raise ConfigError(f"the URL needs two slashes after {scheme[0]!r}: {scheme[0]}//")
        if target.startswith(_MEMORY):
            raise ConfigError(f"the URL has no scheme; for a store in memory, write embedded://{_MEMORY}")
        if _PATH.match(target):
            raise ConfigError("the URL is a path; for a store on disk, write embedded:// before it")
        if match is None or match[1].lower() in ("http", "https"):
            return _parse_endpoints(target.split(","))
        return _parse_url(match[1].lower(), match[2])
    if not isinstance(target, Sequence) or isinstance(target, (bytes, bytearray)):
        raise WrongType(f"the target must be a URL or a list of PD endpoints, not a {type(target).__name__}")
    if not all(isinstance(endpoint, str) for endpoint in target):
        raise WrongType("the target's endpoints must all be strings")
    return _parse_endpoints(target)


def split_endpoint(endpoint: str, default_port: int | None = DEFAULT_PD_PORT) -> tuple[str, int]:
    """Split ``host:port`` or ``[v6]:port`` into the host without brackets and the port. Raises ConfigError.

    With `default_port=None`, the port is required.
    """
    if "@" in endpoint:
        raise ConfigError(_NO_USER)
    if endpoint.startswith("["):
        host, bracket, rest = endpoint[1:].partition("]")
        if not bracket or not _IPV6.match(host) or (rest and not rest.startswith(":")):
            raise ConfigError(f"{_shown(endpoint)} is not an IPv6 endpoint; write it as [::1]:{DEFAULT_PD_PORT}")
        return host, _port(rest[1:], host) if rest or default_port is None else default_port
    if endpoint.count(":") > 1:
        raise ConfigError(
            f"{_shown(endpoint)} is not an endpoint; put an IPv6 address in brackets: [::1]:{DEFAULT_PD_PORT}"
        )
    host, colon, port = endpoint.partition(":")
    if not _HOST.match(host):
        raise ConfigError(f"{_shown(endpoint)} is not an endpoint; write it as host:{DEFAULT_PD_PORT}")
    return host, _port(port, host) if colon or default_port is None else default_port


def full_endpoint(endpoint: str) -> str:
    """Return an endpoint with its port, PD's if there is none. Raises ConfigError."""
    return join_address(*split_endpoint(endpoint))


def is_loopback(endpoint: str) -> bool:
    """Return whether an endpoint is on this machine. Raises ConfigError if the endpoint is invalid.

    >>> is_loopback("127.0.0.1:20180"), is_loopback("10.0.0.5:20180")
    (True, False)
    """
    return is_loopback_host(split_endpoint(endpoint)[0])


def _shown(endpoint: str) -> str:
    host, colon, _ = endpoint.partition(":")
    return repr(endpoint if not colon or _IPV6.match(endpoint.strip("[]")) else host + ":***")


def _port(text: str, host: str) -> int:
    if not text.isascii() or not text.isdigit() or not 1 <= int(text[:6]) <= 65_535:
        raise ConfigError(f"the endpoint at {host!r} has no valid port; it must be between 1 and 65535")
    return int(text)


def _parse_url(scheme: str, rest: str) -> Target:
    rest, _, query_text = rest.partition("?")
    if scheme != "embedded" and "@" in rest + query_text.partition("&")[0].partition("=")[0]:
        raise ConfigError(_NO_USER)
    if "#" in rest or "#" in query_text:
        raise ConfigError("the URL contains '#'; write it as %23")
    query = _parse_query(query_text)
    if scheme == "embedded":
        return _parse_embedded(rest, query)
    if scheme == "tikv":
        return _parse_tikv(rest, query)
    if scheme == "k8s":
        return _parse_k8s(rest, query)
    raise ConfigError(f"unknown scheme {scheme!r} in the URL; it must be embedded://, tikv:// or k8s://")


def _parse_query(text: str) -> dict[str, str]:
    try:
        pairs = urllib.parse.parse_qsl(text, keep_blank_values=True, strict_parsing=bool(text))
    except ValueError:
        raise ConfigError("the URL's query is malformed; write it as ?name=value&name=value") from None
    query = dict(pairs)
    if len(query) != len(pairs):
        names = [name for name, _ in pairs]
        raise ConfigError(f"option {next(n for n in names if names.count(n) > 1)!r} appears twice in the URL's query")
    return query


def _parse_embedded(rest: str, query: Mapping[str, str]) -> Target:
    place = urllib.parse.unquote(rest)
    if "\x00" in place:
        raise ConfigError("an embedded store's path must not contain a NUL byte")
    if place.startswith(_MEMORY):
        return Target("embedded", name=place.removeprefix(_MEMORY) or None, query=query)
    if place.startswith(":"):
        raise ConfigError(f"{place!r} is not valid for an embedded store: use :memory:, or ./{place} for a directory")
    if not place:
        raise ConfigError("embedded:// needs a path: embedded://:memory: or embedded:///path/to/directory")
    return Target("embedded", path=path_in_url(place), query=query)


def _parse_tikv(rest: str, query: Mapping[str, str]) -> Target:
    hosts, _, path = rest.partition("/")
    keyspace = urllib.parse.unquote(path.rstrip("/")) or None
    if keyspace is not None and "/" in keyspace:
        raise ConfigError("the URL's path must be one keyspace name: tikv://host:port/keyspace")
    return dataclasses.replace(_parse_endpoints(hosts.split(",")), keyspace=keyspace, query=query)


def _parse_k8s(rest: str, query: dict[str, str]) -> Target:
    namespace, _, path = rest.partition("/")
    name, _, keyspace = path.rstrip("/").partition("/")
    if not _KUBERNETES.match(namespace) or not _KUBERNETES.match(name):
        raise ConfigError("k8s:// needs the namespace and the name of a cluster: k8s://shop/orders")
    if "/" in keyspace:
        raise ConfigError(
            "the URL may have only one keyspace name after the cluster's name: k8s://shop/orders/keyspace"
        )
    return Target(
        "k8s",
        namespace=namespace,
        name=name,
        keyspace=urllib.parse.unquote(keyspace) or None,
        context=query.pop("context", None),
        port_forward=boolean("port_forward", query.pop("port_forward", "false")),
        query=query,
    )


def _parse_endpoints(endpoints: Sequence[str]) -> Target:
    if any("@" in endpoint for endpoint in endpoints):
        raise ConfigError(_NO_USER)
    if not any(endpoint.strip() for endpoint in endpoints):
        raise ConfigError("there is no address of PD; write it as tikv://host:2379")
    found: list[str] = []
    query: dict[str, str] = {}
    for endpoint in endpoints:
        scheme, separator, rest = endpoint.strip().rpartition("://")
        if separator and scheme.lower() == "https":
            query["tls"] = "true"
        elif separator and scheme.lower() != "http":
            raise ConfigError(f"unknown scheme {scheme!r} in an endpoint; use http://, https:// or none")
        found.append(full_endpoint(rest.rstrip("/")))
    return Target("tikv", endpoints=tuple(dict.fromkeys(found)), query=query)
