"""Finds a TiKV cluster by `k8s://namespace/cluster`: PD's addresses, the certificates, and how to connect.

`reach` reads the operator's objects. A TidbCluster without its own PD joins another cluster and uses the PD there,
which may be in another Kubernetes cluster. With `port_forward` all connections go through the API server
(`k8s.port_forward`). Certificates are still verified for the names inside Kubernetes.
"""

import base64
import binascii
import dataclasses
import functools
import logging
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from typing import Final, NamedTuple, cast

from pytikv._support.interrupts import ignore_timeout
from pytikv.client.connections.redirected import Locate, Redirected
from pytikv.errors import ConfigError, ConnectionFailed, TikvError
from pytikv.k8s.blocking import OperatorClient
from pytikv.k8s.configs import setting
from pytikv.k8s.errors import Forbidden, NotFound, NotInstalled, is_temporary, no_cluster
from pytikv.k8s.kubeconfig import Access, find_access
from pytikv.k8s.port_forward import PortForwarder
from pytikv.k8s.resource import Secret
from pytikv.k8s.v1 import TidbCluster
from pytikv.k8s.v2 import Cluster
from pytikv.rt.clock import monotonic
from pytikv.rt.interface import Runtime, StreamProtocol, Transport
from pytikv.rt.locks import OuterMutex
from pytikv.rt.readiness import READ, Waker, new_poller
from pytikv.rt.shared import SharedFuture
from pytikv.rt.tls import TLS, HeldTls, Pems, TlsContext, load_client_tls
from pytikv.settings.url import DEFAULT_PD_PORT, full_endpoint

_MAX_JOINS: Final = 8
_FIRST_PAUSE_S: Final = 0.1
_LONGEST_PAUSE_S: Final = 2.0


@dataclasses.dataclass(frozen=True, slots=True)
class Found:
    """PD's addresses, and the names of the secrets if the cluster uses TLS."""

    endpoints: tuple[str, ...]
    secrets: SecretNames | None = None
    is_remote: bool = False
    """Whether PD runs in another Kubernetes cluster."""


@dataclasses.dataclass(frozen=True, slots=True)
class KubernetesRoute:
    """How to connect to a cluster in Kubernetes (a `pytikv.client.kubernetes.Route`)."""

    endpoints: tuple[str, ...]
    secret: SecretTls | None
    forwarder: PortForwarder | None
    is_in_pod: bool

    @property
    def tls(self) -> TLS | None:
        return None if self.secret is None else self.secret.tls

    def runtime(self, rt: Runtime) -> Runtime:
        if self.secret is None and self.forwarder is None and self.is_in_pod:
            return rt
        return cast("Runtime", Routed(rt, self.locate, self.secret, self.forwarder))

    def locate(self, host: str, port: int) -> tuple[str, int]:
        return (host, port) if self.forwarder is None else self.forwarder.address(host, port)

    def close(self) -> None:
        if self.forwarder is not None:
            self.forwarder.close()
        if self.secret is not None:
            self.secret.close()


def reach(
    namespace: str,
    name: str,
    *,
    context: str | None = None,
    port_forward: bool = False,
    wants_tls: bool = True,
    timeout: float = 10.0,
) -> KubernetesRoute:
    """Find a cluster. Blocks, and outlasts failures of the API for `timeout` seconds.

    `wants_tls`: read the secret if the cluster uses TLS. False: the caller has certificates. Raises ConfigError, the
    refusals of the API, and ConnectionFailed if the API keeps failing or the cluster has no PD yet.
    """
    access = find_access(context)
    until, pause_s = monotonic() + timeout, _FIRST_PAUSE_S
    while True:
        client = OperatorClient(context, namespace, timeout=max(_FIRST_PAUSE_S, until - monotonic()))
        try:
            route = _route(client, access, name, port_forward, wants_tls)
            break
        except TikvError as error:
            if not is_temporary(error):
                raise
            if monotonic() + pause_s >= until:
                raise ConnectionFailed(f"cannot look up cluster {name!r} in Kubernetes: {error}") from error
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
    if not route.endpoints:
        route.close()
        raise ConnectionFailed(
            f"cluster {name!r} in namespace {namespace!r} is not ready: no member of PD is serving requests yet"
        )
    return route


def _route(client: OperatorClient, access: Access, name: str, port_forward: bool, wants_tls: bool) -> KubernetesRoute:
    """Make one attempt. The route owns the client; after a failure it is closed."""
    try:
        found = find_cluster(client, name)
        if port_forward and found.is_remote:
            raise ConfigError(f"cluster {name!r} uses PD in another Kubernetes cluster, which no port-forward reaches")
        secret = None
        if wants_tls and found.secrets is not None and found.endpoints:
            secret = SecretTls(client, found.secrets)
    except BaseException:
        client.close()
        raise
    # The client is only needed to read renewed certificates.
    if secret is None:
        client.close()
    try:
        forwarder = PortForwarder(access, client.namespace) if port_forward else None
    except BaseException:
        if secret is not None:
            secret.close()
        raise
    return KubernetesRoute(found.endpoints, secret, forwarder, access.is_in_pod)


def find_cluster(client: OperatorClient, name: str) -> Found:
    """Return the addresses of a cluster of either operator, or none yet. Needs only the right to read it."""
    refusals: list[TikvError] = []
    kinds: tuple[type[TidbCluster | Cluster], ...] = (TidbCluster, Cluster)
    for kind in kinds:
        try:
            cluster = client.resources(kind).get(name)
        except (NotFound, Forbidden, NotInstalled) as error:
            # The other operator may run the cluster.
            refusals.append(error)
            continue
        return _of_v1(client, cluster) if isinstance(cluster, TidbCluster) else _of_v2(cluster)
    raise no_cluster(name, client.namespace, refusals)


# --- operator v1 ------------------------------------------------------------------------------------------------------


def _of_v1(client: OperatorClient, cluster: TidbCluster) -> Found:
    own = f"{cluster.name}-cluster-client-secret"
    secrets = SecretNames(own, own) if cluster.spec.tls_cluster.enabled else None
    owner = _last_visible(client, cluster)
    endpoints = tuple(dict.fromkeys(_endpoints(cluster, owner)))
    return Found(endpoints, secrets, is_remote=_joins(owner) and _joins_remote(owner))


def _joins(cluster: TidbCluster) -> bool:
    return not cluster.spec.pd and bool(cluster.spec.cluster)


def _joins_remote(cluster: TidbCluster) -> bool:
    """Return whether the joined cluster is in another Kubernetes.

    A local cluster of the same name is a different cluster.
    """
    spec = cluster.spec
    domain = spec.cluster.cluster_domain
    return bool(domain and domain != spec.cluster_domain and (spec.cluster_domain or spec.across_k8s))


def _last_visible(client: OperatorClient, cluster: TidbCluster) -> TidbCluster:
    """Return the cluster whose PD this cluster uses, or the last cluster on the way there that we can read."""
    at = cluster
    for _ in range(_MAX_JOINS):
        if not _joins(at) or _joins_remote(at):
            return at
        joined = at.spec.cluster
        namespace = joined.namespace or at.namespace
        try:
            at = client.resources(TidbCluster, namespace=namespace).get(joined.name or "")
        except Forbidden:
            return at
        except NotFound:
            if at.spec.across_k8s or joined.cluster_domain:
                return at
            raise ConfigError(
                f"{at.name!r} joins cluster {joined.name!r} in {namespace!r}, which does not exist"
            ) from None
    raise ConfigError(
        f"cluster {cluster.name!r} has no PD: the clusters that it joins with spec.cluster refer to each other in a "
        "cycle"
    )


def _endpoints(cluster: TidbCluster, owner: TidbCluster) -> Iterator[str]:
    """Yield PD's service, its healthy members, and the addresses in the specification."""
    members = [member for member in owner.status.pd.members.values() if member.health and member.client_url]
    if _joins(owner):
        joined = owner.spec.cluster
        yield _service(cluster, joined.name or "", joined.namespace or owner.namespace, joined.cluster_domain)
    elif owner.spec.pd and members:
        yield _service(cluster, owner.name, owner.namespace, owner.spec.cluster_domain)
    others = [member for member in cluster.status.pd.peer_members.values() if member.health and member.client_url]
    yield from (_address(member.client_url or "") for member in [*members, *others])
    yield from map(_address, cluster.spec.pd_addresses or ())


def _service(cluster: TidbCluster, name: str, namespace: str, domain: str | None) -> str:
    """Return the address at which `cluster` reaches the PD of cluster `name` (source: pkg/pdapi/pd_control.go)."""
    service = f"{name}-pd-peer" if cluster.spec.across_k8s else f"{name}-pd"
    return f"{service}.{namespace}{f'.svc.{domain}' if domain else ''}:{DEFAULT_PD_PORT}"


def _address(url: str) -> str:
    return full_endpoint(url.rpartition("://")[2].rstrip("/"))


# --- operator v2 ------------------------------------------------------------------------------------------------------


def _of_v2(cluster: Cluster) -> Found:
    endpoints = (_address(cluster.status.pd),) if cluster.status.pd else ()
    if not cluster.spec.tls_cluster.enabled:
        return Found(endpoints)
    default = f"{cluster.name}-cluster-client-secret"
    pair = setting(cluster.spec.security, "tls.client.certKeyPair.name") or default
    ca = setting(cluster.spec.security, "tls.client.ca.name") or default
    return Found(endpoints, SecretNames(pair, ca))


# --- routed -----------------------------------------------------------------------------------------------------------
# A runtime for connections to one cluster in Kubernetes. Everything else is passed to the underlying runtime.
#
# After a failed handshake, certificates from a secret are renewed at once, and the connection is tried again if they
# arrive before its deadline. If there is a port-forward, connections go through it.

_CHECK_S: Final = 30.0
_OUTSIDE: Final = "the cluster's names are known only inside Kubernetes: add ?port_forward=1 to the URL"


class Routed(Redirected):
    """A runtime whose connections use `secret` and `forwarder`, if they are given.

    The error for an unknown host name recommends a port-forward.
    """

    def __init__(self, rt: Runtime, locate: Locate, secret: SecretTls | None, forwarder: PortForwarder | None) -> None:
        super().__init__(rt, locate)
        self._secret = secret
        self._forwarder = forwarder

    async def connect(
        self, host: str, port: int, protocol: StreamProtocol, *, deadline: float, tls: TlsContext | None = None
    ) -> Transport:
        if self._forwarder is not None and not self._forwarder.works(host, port):
            await self._check(self._forwarder, host, port, deadline)
        try:
            return await super().connect(host, port, protocol, deadline=deadline, tls=tls)
        except socket.gaierror as error:
            raise socket.gaierror(error.errno, f"{error.strerror} ({_OUTSIDE})") from error
        except ssl.SSLError:
            if not await self._has_fresh_secret(deadline):
                raise
        return await super().connect(host, port, protocol, deadline=deadline, tls=tls)

    async def _has_fresh_secret(self, deadline: float) -> bool:
        """Wait for the next read of the secret, because the servers may have changed their authority."""
        if self._secret is not None:
            with ignore_timeout():
                return await self._rt.wait(self._secret.read_soon(), deadline)
        return False

    async def _check(self, forwarder: PortForwarder, host: str, port: int, deadline: float) -> None:
        """Raise the reason why the API server refuses a port-forward.

        The error is an OSError if trying again may help.
        """
        timeout = min(deadline - self._rt.now(), _CHECK_S)
        try:
            await self._rt.run_blocking(functools.partial(forwarder.check, host, port, timeout))
        except Forbidden, ConfigError:
            raise
        except TikvError as error:
            raise OSError(f"the port-forward failed: {error}") from error


# --- certificates from a secret ---------------------------------------------------------------------------------------
# Keeps the certificates of a Kubernetes secret in memory.
#
# A thread reads the secret from time to time. Connections take renewed certificates as they take changed files
# (`rt.tls`), so a healthy connection never waits for the API server.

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
        self._lock = OuterMutex()
        self._is_closed = False
        # An `Event` waits for a lock, which can crash a uWSGI worker; see `rt.housekeeper`.
        self._waker = Waker()
        self._next_read = SharedFuture[bool]()
        self._thread = threading.Thread(target=self._keep_fresh, name="pytikv-secret", daemon=True)
        self._thread.start()

    def read_soon(self) -> SharedFuture[bool]:
        """Have the secret read now. The result tells whether the API server has responded."""
        with self._lock:
            self._waker.wake()
            return self._next_read

    def close(self) -> None:
        """Stop renewing. A request that the API server has not answered ends in the background."""
        with self._lock:
            self._is_closed = True
            self._waker.wake()
        # The garbage collector may close a forgotten client in any thread.
        if self._thread is not threading.current_thread():
            self._thread.join(_CLOSE_S)

    def _keep_fresh(self) -> None:
        poller = new_poller()
        poller.register(self._waker.fd, READ)
        with self._client:
            while True:
                poller.poll(_LOOK_AGAIN_S * 1000)
                with self._lock:
                    if self._is_closed:
                        return
                    self._waker.clear()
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
