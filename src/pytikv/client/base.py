"""The common base of the asyncio clients: connecting, closing, and views with other options.

A client class adds the function that opens its backend (`_open_backend`), the options that a view may change
(`_VIEW_OPTIONS`), and its operations. `client.blocking_base` is the blocking counterpart.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, Final, NoReturn, Protocol, Self

from pytikv.calls.service_classes import Sla
from pytikv.client.arguments import check_range
from pytikv.client.batch_writers import report_unsent
from pytikv.client.connecting import Connecting
from pytikv.client.lifetime import Backend, Closed, Connection
from pytikv.client.unfinished import refuse_unfinished
from pytikv.errors import ConfigError, WrongType
from pytikv.observe.telemetry import Telemetry
from pytikv.rt.forks import notice_fork
from pytikv.rt.interface import Runtime
from pytikv.rt.subinterpreters import require_daemon_threads
from pytikv.rt.tls import HeldTls
from pytikv.settings.client_config import ClientConfig, GatheredConfig, check_config, gather_config
from pytikv.types import KeyRange

if TYPE_CHECKING:
    from typing import Unpack

    from pytikv.client.option_types import ConnectOptions
    from pytikv.observe.metrics import MetricsServer
    from pytikv.settings.url import Target


class OpenClient(Protocol):
    """A client of any class."""

    @property
    def cluster_id(self) -> int: ...


ConnectTarget = str | Sequence[str] | OpenClient

PING_KEY: Final = b"\xff\xffpytikv/ping"
"""The key that `ping` reads. Nothing writes it, so the read never waits for a lock."""


def client_config(target: str | Sequence[str], options: Mapping[str, Any]) -> tuple[Target, ClientConfig]:
    """Return the parsed target and the options of a client. Raises ConfigError, WrongType."""
    place, gathered = gathered_config(target, options)
    return place, gathered.config


def gathered_config(target: str | Sequence[str], options: Mapping[str, Any]) -> tuple[Target, GatheredConfig]:
    """Like `client_config`, but also return the source of each option."""
    from pytikv.settings.url import parse_target

    place = parse_target(target)
    gathered = gather_config(options, place.query)
    if place.keyspace is not None:
        if gathered.config.keyspace not in (None, place.keyspace):
            raise ConfigError("the keyspace in the URL's path and the option keyspace differ: give only one of them")
        config = gathered.config.replace(keyspace=place.keyspace)
        gathered = GatheredConfig(config, {**gathered.sources, "keyspace": "URL path"})
    return place, gathered


def _config_like(other: AsyncBase[Any], options: Mapping[str, Any]) -> tuple[Target, ClientConfig]:
    """Like `client_config`, for a second client of the store that `other` is connected to."""
    place = other._connection.present_place()
    if place.is_private:
        raise ConfigError("embedded://:memory: belongs to one client: use embedded://:memory:NAME to share a store")
    config = other.config.replace(**{"gc_interval": None, **options})
    return place, check_config(config)


def _anchored(place: Target) -> Target:
    """Make a path absolute, because the program may change its directory before it opens a second client."""
    return place if place.path is None else dataclasses.replace(place, path=os.path.abspath(place.path))


def _with_anchored_tls(config: ClientConfig) -> ClientConfig:
    """Make the paths of TLS files absolute. They are read again when they change, and after a fork."""
    if (tls := config.tls) is None or isinstance(tls, HeldTls):
        return config
    relative = {name: path for name, path in dataclasses.asdict(tls).items() if path and not os.path.isabs(path)}
    # Unlike `abspath`, this keeps the meaning of `..` after a link.
    absolute = {name: os.path.join(os.getcwd(), path) for name, path in relative.items()}
    return config.replace(tls=dataclasses.replace(tls, **absolute)) if absolute else config


def not_picklable(client: object) -> TypeError:
    """Return the error for a client that is copied or sent to another process."""
    return TypeError(f"an open {type(client).__name__} cannot be copied or pickled: connect in each process")


class AsyncBase[BackendT: Backend]:
    """Made by `connect`; closed by `close` or `async with`."""

    __slots__ = ("__weakref__", "_backend", "_connection", "is_owner")

    _VIEW_OPTIONS: ClassVar[frozenset[str]]
    _IS_RAW: ClassVar[bool] = False

    def __init__(self, connection: Connection, backend: BackendT | None = None, *, is_owner: bool = False) -> None:
        """For internal use: call `connect` instead."""
        if backend is None:
            raise WrongType(f"open an {type(self).__name__} with {type(self).__name__}.connect(url)")
        self._connection = connection
        self._backend = backend
        self.is_owner = is_owner
        connection.add(self)

    def __reduce__(self) -> NoReturn:
        raise not_picklable(self)

    def __repr__(self) -> str:
        state, keyspace = ("closed", None) if isinstance(self._backend, Closed) else ("open", self.config.keyspace)
        url = self._connection.target
        place = url if keyspace is None or url.endswith(f"/{keyspace}") else f"{url} keyspace={keyspace!r}"
        return f"<{type(self).__name__} {place} {state}>"

    @classmethod
    def connect(cls, target: ConnectTarget, **options: Unpack[ConnectOptions]) -> Connecting[Self]:
        """Connect to `target`, a URL or a list of PD addresses. `options` are the fields of `ClientConfig`.

        `target` may also be an open client of any class. The new client then has that client's store, keyspace and
        options, but its own connections and no `gc_interval`.

        Raises ConfigError, ConnectionFailed, DeadlineExceeded, and StorageError if an embedded store cannot be opened.
        Raises `jobs.RestoreUnfinished` while a restore or the first copy of the whole keyspace is unfinished.
        """
        return Connecting(cls._connect(target, options, needs_all_data=True))

    @classmethod
    async def _connect(cls, target: ConnectTarget, options: Mapping[str, Any], *, needs_all_data: bool) -> Self:
        # The import is here so that blocking programs do not load asyncio.
        from pytikv.rt.aio import AioRuntime

        rt = AioRuntime()
        try:
            client = await cls._open(rt, target, options)
            if needs_all_data:
                await client._refuse_unfinished()
            client._connection.close_runtime = rt.close
            return client
        except BaseException:
            await rt.close()
            raise

    @classmethod
    async def _open(cls, rt: Runtime, target: ConnectTarget, options: Mapping[str, Any]) -> Self:
        require_daemon_threads()
        given: Any = getattr(target, "_last_core", target)
        is_client = isinstance(given, AsyncBase)
        place, config = _config_like(given, options) if is_client else client_config(given, options)
        config = _with_anchored_tls(config)
        # The imports are here because the modules need prometheus_client and opentelemetry-api.
        if config.metrics:
            from pytikv.observe import metrics

            metrics.install()
        if config.tracing:
            from pytikv.observe import tracing

            tracing.enable()
        return await cls._open_place(rt, place, config)

    @classmethod
    async def _open_place(cls, rt: Runtime, place: Target, config: ClientConfig) -> Self:
        backend = await cls._open_backend(rt, place, config)
        url = str(dataclasses.replace(place, keyspace=config.keyspace))
        connection = Connection(rt, backend, _anchored(place), url)
        client = cls(connection, backend, is_owner=True)
        client._begin_work(backend)
        return client

    async def _refuse_unfinished(self) -> None:
        """Close this new client and raise RestoreUnfinished if its keyspace has only a part of its data."""
        if self._connection.place.is_private:
            return
        try:
            await refuse_unfinished(self._backend, self.url, is_raw=self._IS_RAW)
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """Close the client and its connections. Running calls may finish, and new calls raise ClientClosed. A client
        from `with_options` closes only itself. A second call does nothing.

        Raises IncompleteWrite afterwards if a batch writer outside a `with` block was not flushed.
        """
        notice_fork()
        if self.is_owner and self._connection.inheritance is None:
            self._connection.rt.check_loop()
            backend = self._connection.backend
            await self._connection.close(self._finish, self._refuse_work)
            if backend is not None:
                report_unsent(self._connection.unsent_batches, strict=backend.config.strict)
        else:
            self._connection.end(self)

    def serve_metrics(self, port: int = 0, host: str = "127.0.0.1") -> MetricsServer:
        """Serve the metrics of all clients of this process to Prometheus, at `http://HOST:PORT/metrics`.

        Port 0 takes any free port; the result has `port` and `url`. The server runs until its `close` is called, even
        if this client is closed. The metrics are those of the default registry of prometheus_client; for web
        applications and other registries see `pytikv.metrics`. Raises ConfigError if the port is in use or
        prometheus_client is not installed.
        """
        from pytikv.observe import metrics

        return metrics.serve(port, host)

    @staticmethod
    async def _open_backend(rt: Runtime, target: Target, config: ClientConfig) -> Any:
        """Open the backend for raw or transactional data. Each subclass implements this."""
        raise NotImplementedError

    def _observe(self, telemetry: Telemetry | None) -> None:
        """Record calls with `telemetry`, or (None) stop recording. See `client.observed`."""

    def _begin_work(self, backend: Any) -> None:
        """Start background work, once for all views. The work ends with the connection."""

    async def _finish(self, backend: Any) -> None:
        """End the background work within `timeout`. No new calls begin any more."""

    def _refuse_work(self, backend: Any) -> None:
        """Stop accepting background work from calls that are still running. Runs after the connections have closed."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None and self.is_owner:
            # The block's own error explains them, and must not be replaced.
            self._connection.unsent_batches.clear()
        await self.close()

    @property
    def config(self) -> ClientConfig:
        """The options in use, with the API version of the stores."""
        return self._backend.config

    @property
    def sla(self) -> Sla:
        """The seconds that calls of each service class may take. Changes also apply to clients from `with_options`."""
        return self._backend.config.sla

    @property
    def url(self) -> str:
        """The URL of the store and keyspace, without options. The keyspace of an embedded store is an option."""
        return self._connection.target

    @property
    def cluster_id(self) -> int:
        """The number that identifies the cluster or embedded store. It never changes."""
        return self._backend.cluster_id

    async def region_ranges(self, start: bytes | None = None, end: bytes | None = None) -> list[KeyRange]:
        """Divide `[start, end)` at the borders of regions, for work in parallel. The ranges are in key order.

        The borders come from the client's cache and may be out of date, but the ranges always cover `[start, end)`
        exactly. An embedded store counts as one region.
        """
        low, high = check_range(start, end)
        if high and low >= high:
            return []
        borders = await self._backend.region_borders(low, high)
        return list(map(KeyRange, [low, *borders], [*borders, high]))

    def _view(self, options: Mapping[str, Any]) -> Self:
        """Return a client with other options. None keeps an option."""
        changes = {name: value for name, value in options.items() if value is not None}
        fixed = [name for name in changes if name not in self._VIEW_OPTIONS]
        if "timeout" in changes:
            # An explicit timeout replaces the timeout of the service class.
            changes.setdefault("service_class", None)
        # This comes first, so that unknown options are reported before fixed options.
        config = self._backend.config.replace(**changes)
        if fixed:
            raise ConfigError(f"option {fixed[0]!r} cannot change after connect: open another client for it")
        return type(self)(self._connection, self._backend.with_config(check_config(config)), is_owner=False)
