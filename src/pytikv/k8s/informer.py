"""A local copy of objects that is kept up to date: list once, then watch.

After a lost connection or a restart of the API server, the watch continues after the last received change. If the
server no longer has the changes since then (410), or was restored to an earlier state (504), the informer lists
everything again and reports only the differences. The informer retries after increasing pauses, and never polls.
"""

import abc
import asyncio
import builtins
import contextlib
import inspect
import logging
import random
import threading
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Final, Self

from pytikv.errors import ConfigError, DeadlineExceeded, InvalidArgument, TikvError
from pytikv.k8s.cache import Cache, Change, Index, read_head
from pytikv.k8s.errors import Expired, Forbidden
from pytikv.k8s.loop_thread import LoopThread
from pytikv.k8s.resource import Resource
from pytikv.k8s.resources import ALL_NAMESPACES, AsyncResources, Selector
from pytikv.rt import aio_timers, interruptible
from pytikv.rt.clock import monotonic

logger: Final = logging.getLogger("pytikv")

type Handler[R: Resource] = Callable[[Change[R]], Any]

# A silent connection is noticed only when the server fails to end the watch in time, so watches are short.
_WATCH_S: Final = (20.0, 30.0)
_PAUSE_S: Final = 0.5
_PAUSE_CAP_S: Final = 30.0
_HOPELESS: Final = (Forbidden, ConfigError)


class _Reading[R: Resource](abc.ABC):
    """The read methods of both informers.

    They never answer from an incomplete copy. Before the first list has arrived, a blocking informer waits like
    `wait_synced`, and an asyncio informer raises InvalidArgument.
    """

    _cache: Cache[R]
    _namespace: str

    @abc.abstractmethod
    def _complete(self) -> Cache[R]:
        """Return the cache, once it has the first complete list of objects."""

    def get(self, name: str, namespace: str | None = None) -> R | None:
        """Return an object from the copy, or None if it does not exist.

        `namespace` defaults to the informer's own, and is ignored for a kind without namespaces. Raises InvalidArgument
        if an informer of all namespaces is not given one.
        """
        if not self._cache.kind.is_namespaced:
            return self._complete().get(("", name))
        namespace = self._namespace if namespace is None else namespace
        if namespace == ALL_NAMESPACES:
            raise InvalidArgument(
                f"{self._cache.kind.kind} {name!r} cannot be identified without its namespace: name one namespace "
                "instead of ALL_NAMESPACES"
            )
        return self._complete().get((namespace, name))

    def list(self, namespace: str | None = None) -> builtins.list[R]:
        """Return the objects of one namespace, or of all namespaces if `namespace` is None."""
        is_narrowed = self._cache.kind.is_namespaced and namespace != ALL_NAMESPACES
        return self._complete().all(namespace if is_narrowed else None)

    def by_index(self, index: str, value: str) -> builtins.list[R]:
        """Return the objects that an index lists under `value`."""
        return self._complete().by_index(index, value)

    def __len__(self) -> int:
        return len(self._complete())


class AsyncInformer[R: Resource](_Reading[R]):
    """A copy of the objects of one kind. Create it with `AsyncOperatorClient.informer` and use it in `async with`."""

    def __init__(
        self, source: AsyncResources[R], labels: Selector, fields: Selector, indexes: Mapping[str, Index[R]]
    ) -> None:
        """Use `AsyncOperatorClient.informer` instead."""
        self._source = source
        self._labels = labels
        self._fields = fields
        self._namespace = source.namespace
        self._cache = Cache(source.kind, indexes)
        self._settled = asyncio.Event()
        self._synced = asyncio.Event()
        self._version = ""
        """Resource version of the last received change. Empty: list all objects."""
        self._failures = 0
        self._failed: TikvError | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self.has_synced = False
        """Whether the copy has been complete once."""

    async def __aenter__(self) -> Self:
        self._start(self._follow())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop the updates. The copy stays readable."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def wait_synced(self, timeout: float = 30.0) -> None:
        """Wait until the copy is complete. Raises DeadlineExceeded, or immediately Forbidden or ConfigError."""
        with contextlib.suppress(TimeoutError):
            async with aio_timers.timeout(timeout):
                await self._settled.wait()
        self._check(timeout)

    def _complete(self) -> Cache[R]:
        if not self.has_synced:
            kind = self._source.kind.full_name()
            raise InvalidArgument(f"{kind} are not listed yet: await wait_synced() first") from self._failed
        return self._cache

    def _check(self, timeout: float) -> None:
        if self.has_synced:
            return
        if isinstance(self._failed, _HOPELESS):
            raise self._failed
        reason = "" if self._failed is None else f": {self._failed}"
        raise DeadlineExceeded(f"{self._source.kind.full_name()} were not listed within {timeout:g} s{reason}")

    def add_handler(self, handler: Handler[R]) -> None:
        """Call `handler` with each `Change`, beginning with the existing objects.

        `handler` may be a coroutine function.
        If the handler raises an error, the error is logged, and the next change is delivered as usual.
        """
        woken = asyncio.Event()
        self._start(self._deliver(handler, self._cache.follow(woken.set), woken))

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(coroutine, name="pytikv informer")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _deliver(
        self, handler: Handler[R], take: Callable[[], Sequence[Change[R]]], woken: asyncio.Event
    ) -> None:
        # A handler may read the copy.
        await self._synced.wait()
        while True:
            await woken.wait()
            woken.clear()
            for change in take():
                try:
                    result = handler(change)
                    if inspect.isawaitable(result):
                        await result
                except Exception:
                    logger.exception("a handler of an informer failed")

    # --- following ----------------------------------------------------------------------------------------------------

    async def _follow(self) -> None:
        while True:
            began = monotonic()
            try:
                if not self._version:
                    await self._list()
                await self._watch()
                if monotonic() - began > _PAUSE_S:
                    # The server ends each watch after the time that we asked for.
                    continue
            except Expired:
                self._version = ""
            except TikvError as error:
                self._note(error)
            pause = min(_PAUSE_CAP_S, _PAUSE_S * 2.0 ** min(self._failures, 16))
            self._failures += 1
            await aio_timers.sleep(pause * random.uniform(0.5, 1.0))

    async def _list(self) -> None:
        keys: set[tuple[str, str]] = set()
        version = ""
        async with contextlib.aclosing(self._source._pages(self._labels, self._fields)) as pages:
            async for page in pages:
                version = page.metadata.resource_version
                keys.update(self._cache.put(item).key for item in page.items)
        self._cache.keep_only(keys)
        self._version, self._failed = version, None
        self.has_synced = True
        self._synced.set()
        self._settled.set()

    async def _watch(self) -> None:
        """Apply changes until the server ends the watch."""
        take = {"BOOKMARK": read_head, "DELETED": self._cache.remove}
        seconds = random.uniform(*_WATCH_S)
        events = self._source._raw_events(self._labels, self._fields, self._version, seconds)
        async with contextlib.aclosing(events):
            async for event in events:
                self._version = take.get(event.type, self._cache.put)(event.object).resource_version
                self._failures = 0

    def _note(self, error: TikvError) -> None:
        # Each error is logged once, not for every attempt.
        if str(error) != str(self._failed):
            logger.warning("the informer of %s retries after an error: %s", self._source.kind.full_name(), error)
        self._failed = error
        if isinstance(error, _HOPELESS):
            self._settled.set()


class Informer[R: Resource](_Reading[R]):
    """An informer with its own thread. Create it with `OperatorClient.informer` and use it in `with`."""

    def __init__(
        self, source: AsyncResources[R], labels: Selector, fields: Selector, indexes: Mapping[str, Index[R]]
    ) -> None:
        """Use `OperatorClient.informer` instead. The informer closes the connections of `source`."""
        self._http = source.http
        self._core = AsyncInformer(source, labels, fields, indexes)
        self._cache, self._namespace = self._core._cache, self._core._namespace
        self._settled = threading.Event()
        self._thread: LoopThread | None = None

    def __enter__(self) -> Self:
        self._thread = LoopThread(self._run(), "pytikv-informer")
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def _run(self) -> None:
        try:
            async with self._core:
                await self._core._settled.wait()
                self._settled.set()
                await asyncio.get_running_loop().create_future()  # until `close`
        finally:
            await self._http.close()

    def close(self) -> None:
        """Stop the updates. The copy stays readable."""
        if self._thread is not None:
            self._thread.stop()

    @property
    def has_synced(self) -> bool:
        """Whether the copy has been complete once."""
        return self._core.has_synced

    def wait_synced(self, timeout: float = 30.0) -> None:
        """Wait until the copy is complete. Raises DeadlineExceeded, or immediately Forbidden or ConfigError."""
        interruptible.wait(self._settled.wait, timeout)
        self._core._check(timeout)

    def _complete(self) -> Cache[R]:
        if not self.has_synced:
            self.wait_synced()
        return self._cache

    def add_handler(self, handler: Handler[R]) -> None:
        """Call `handler` with each `Change`, beginning with the existing objects.

        The handler runs in a thread and may block.
        If the handler raises an error, the error is logged, and the next change is delivered as usual.
        """
        assert self._thread is not None, "use the informer in a `with` block"
        self._thread.call(self._core.add_handler, lambda change: asyncio.to_thread(_call, handler, change))


def _call[R: Resource](handler: Handler[R], change: Change[R]) -> None:
    # The error is logged in the thread, because a future cannot carry a StopIteration.
    try:
        handler(change)
    except Exception:
        logger.exception("a handler of an informer failed")
