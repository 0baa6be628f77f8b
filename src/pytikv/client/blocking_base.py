# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   BlockingBase from client/base.py:AsyncBase
"""The common base of the blocking clients.

Each method runs the coroutine of its asyncio twin in the calling thread (`rt.caller`), without an event loop thread.
After a fork, `client.inherited` replaces the twin and the runtime.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextvars import Context
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, Final, NoReturn, Self, cast

from pytikv.calls.iterators import take_all
from pytikv.calls.service_classes import Sla
from pytikv.client.base import AsyncBase, ConnectTarget, not_picklable
from pytikv.client.inherited import close_unused, connect_again, disconnect
from pytikv.client.lifetime import Forked
from pytikv.client.pages import SCAN_FAILED, Pages, Pair
from pytikv.errors import ClientClosed, InvalidArgument, WrongType
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.forks import in_child, is_same_process, notice_fork
from pytikv.settings.client_config import ClientConfig
from pytikv.types import KeyRange

if TYPE_CHECKING:
    from typing import Unpack

    from pytikv.client.option_types import ConnectOptions
    from pytikv.observe.metrics import MetricsServer


_HANDLER_WAIT_S: Final = 1.0


def listed[T](items: T) -> T:
    """Read an iterable before its call begins, because it may use the same client, and calls cannot be nested.

    Mappings and wrong arguments stay as they are, for the call to check.
    """
    if isinstance(items, (list, str, bytes, bytearray, memoryview, Mapping)) or not isinstance(items, Iterable):
        return items
    return cast("T", take_all(items))


def iterate(rt: CallerRuntime, pages: Pages, owner: object) -> Iterator[Pair]:
    """Iterate over the pairs of a scan. Each page is fetched in the calling thread when it is needed.

    `owner` lives as long as the iterator.
    """
    end = _End()
    generator = _read_pairs(rt, pages, owner, end)
    pairs = _Pairs(generator, end)
    pairs.generator = generator
    return pairs


class _Pairs(itertools.chain[Pair]):
    """The pairs of a generator and then an `_End`, with the generator's methods. A chain runs no Python for a pair."""

    generator: Generator[Pair]

    def send(self, value: None, /) -> Pair:
        return next(self)

    def throw(self, *error: Any) -> Pair:
        return self.generator.throw(*error)

    def close(self) -> None:
        self.generator.close()


class _End(Iterator[Pair]):
    """Follows the generator of a scan, which would report a normal end after an error."""

    has_failed = False

    def __next__(self) -> NoReturn:
        raise InvalidArgument(SCAN_FAILED) if self.has_failed else StopIteration


def _read_pairs(rt: CallerRuntime, pages: Pages, owner: object, end: _End) -> Generator[Pair]:
    end.has_failed = True
    with contextlib.suppress(GeneratorExit):
        while page := rt.run(pages.next_page()):
            yield from page
    end.has_failed = False


class BlockingBase[CoreT: AsyncBase[Any]]:
    """Made by `connect`; closed by `close` or `with`."""

    __slots__ = ("__weakref__", "_closer", "_is_inherited", "_last_core", "_last_rt")

    _CORE: ClassVar[type[AsyncBase[Any]]]

    def __init__(self, core: CoreT, rt: CallerRuntime | None = None) -> None:
        """For internal use: call `connect` instead."""
        if rt is None:
            raise WrongType(f"open a {type(self).__name__} with {type(self).__name__}.connect(url)")
        self._last_core = core
        self._last_rt = rt
        self._is_inherited = False
        """Whether those two belong to the parent of a fork."""
        self._closer: threading.Thread | None = None
        in_child(self, disconnect)

    @property
    def _core(self) -> CoreT:
        """The asyncio twin. After a fork, reading this connects again."""
        if self._is_inherited or not is_same_process[0]:
            connect_again(self)
        return self._last_core

    @property
    def _rt(self) -> CallerRuntime:
        """The runtime. After a fork, reading this connects again."""
        if self._is_inherited or not is_same_process[0]:
            connect_again(self)
        return self._last_rt

    def __reduce__(self) -> NoReturn:
        raise not_picklable(self)

    def __repr__(self) -> str:
        notice_fork()
        text = repr(self._last_core).replace("Async", "", 1)
        return text.replace(" closed>", " inherited>") if isinstance(self._last_core._backend, Forked) else text

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None and self._last_core.is_owner:
            # The block's own error explains them, and must not be replaced.
            self._last_core._connection.unsent_batches.clear()
        self.close()

    def _close_during_call(self) -> None:
        """Close in another thread, because a signal handler has interrupted a call of this thread."""
        if self._closer is None:
            closer = threading.Thread(target=Context().run, args=[self._close], name="pytikv-close", daemon=False)
            closer.start()
            self._closer = closer
        # The interrupted call may hold a lock that closing needs. Then the thread finishes after the handler.
        self._closer.join(_HANDLER_WAIT_S)

    def _close(self) -> None:
        try:
            # The client may be closed already.
            with contextlib.suppress(ClientClosed):
                self._rt.run(self._core.close())
        finally:
            if self._core.is_owner:
                self._rt.close()

    @classmethod
    def _connect(cls, target: ConnectTarget, options: Mapping[str, Any], *, needs_all_data: bool) -> Self:
        rt = CallerRuntime()
        try:
            core = rt.run(cls._CORE._open(rt, target, options))
            if needs_all_data:
                rt.run(core._refuse_unfinished())
            core._connection.drop_runtime = rt.close
            return cls(cast("CoreT", core), rt)
        except BaseException:
            rt.close()
            raise

    @classmethod
    def connect(cls, target: ConnectTarget, **options: Unpack[ConnectOptions]) -> Self:
        """Connect to `target`, a URL or a list of PD addresses. `options` are the fields of `ClientConfig`.

        `target` may also be an open client of any class. The new client then has that client's store, keyspace and
        options, but its own connections and no `gc_interval`.

        Raises ConfigError, ConnectionFailed, DeadlineExceeded, and StorageError if an embedded store cannot be opened.
        Raises `jobs.RestoreUnfinished` while a restore or the first copy of the whole keyspace is unfinished.
        """
        # By hand: a blocking client has its own kind of runtime.
        return cls._connect(target, options, needs_all_data=True)

    def close(self) -> None:
        """Close the client and its connections. Running calls may finish, and new calls raise ClientClosed. A client
        from `with_options` closes only itself. A second call does nothing.

        Raises IncompleteWrite afterwards if a batch writer outside a `with` block was not flushed.
        """
        # By hand: the runtime can be closed only after its last call.
        if close_unused(self):
            return
        if self._rt.is_in_call:
            self._close_during_call()
            return
        if self._closer is not None:
            self._closer.join()
        self._close()

    def serve_metrics(self, port: int = 0, host: str = "127.0.0.1") -> MetricsServer:
        """Serve the metrics of all clients of this process to Prometheus, at `http://HOST:PORT/metrics`.

        Port 0 takes any free port; the result has `port` and `url`. The server runs until its `close` is called, even
        if this client is closed. The metrics are those of the default registry of prometheus_client; for web
        applications and other registries see `pytikv.metrics`. Raises ConfigError if the port is in use or
        prometheus_client is not installed.
        """
        return self._core.serve_metrics(port, host)

    @property
    def config(self) -> ClientConfig:
        """The options in use, with the API version of the stores."""
        # By hand: this needs no connection after a fork.
        return self._last_core.config

    @property
    def sla(self) -> Sla:
        """The seconds that calls of each service class may take. Changes also apply to clients from `with_options`."""
        # By hand: this needs no connection after a fork.
        return self._last_core.sla

    @property
    def url(self) -> str:
        """The URL of the store and keyspace, without options. The keyspace of an embedded store is an option."""
        # By hand: this needs no connection after a fork.
        return self._last_core.url

    @property
    def cluster_id(self) -> int:
        """The number that identifies the cluster or embedded store. It never changes."""
        return self._core.cluster_id

    def region_ranges(self, start: bytes | None = None, end: bytes | None = None) -> list[KeyRange]:
        """Divide `[start, end)` at the borders of regions, for work in parallel. The ranges are in key order.

        The borders come from the client's cache and may be out of date, but the ranges always cover `[start, end)`
        exactly. An embedded store counts as one region.
        """
        return self._rt.run(self._core.region_ranges(start, end))
