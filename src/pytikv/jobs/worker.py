"""Send a job to other processes, and run its slices there.

A *parcel* has all that a worker needs for a job: the pickled work function and the addresses of its clients. The work
function is pickled separately from the task, so that a worker unpickles it only once, and so that a failure to unpickle
it is an error of the job instead of a crash of the worker.

A task normally carries only the name of its parcel. A worker that lacks the parcel reports that, and a later task
brings it. A worker caches the work function and its clients between slices, and closes them after `IDLE_S` without a
slice. Jobs with equal clients share them, so consecutive jobs of one call connect only once.

The first task of a job uses only `try_parcel`, `Sealed` and `ModuleSource`. Keep their names and modules, so that a
worker with another version of pytikv gets far enough to report the mismatch.
"""

import contextlib
import contextvars
import functools
import io
import os
import pickle
import sys
import threading
import traceback
import uuid
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from typing import Any, Final, NamedTuple

from pytikv._version import __version__
from pytikv.calls.context import CallContext
from pytikv.calls.current import run_in_context
from pytikv.client.handover import Address, address_of
from pytikv.client.txn.for_tables.access import runtime_of
from pytikv.errors import InvalidArgument, TikvError
from pytikv.jobs.errors import WorkerFailed
from pytikv.jobs.releases import CallerRelease
from pytikv.jobs.slices import SliceRequest, SliceResult, TimeSlice, Work
from pytikv.jobs.source_modules import ModuleSource
from pytikv.rt.clock import monotonic
from pytikv.rt.locks import OuterMutex

IDLE_S: Final = 10.0

_PROCESS: Final = uuid.uuid4().hex


class Sealed[T]:
    """Wraps an argument of a task, so that the executor neither logs nor traverses its content."""

    def __init__(self, content: T, context: CallContext | None = None) -> None:
        self.content = content
        self.context = context
        # Dask merges tasks with equal arguments, but the same slice may have to run again.
        self._serial = uuid.uuid4().hex

    def __repr__(self) -> str:
        return "<pytikv job>"


Parcel = Sealed[tuple[str, bytes, bytes, list[ModuleSource]]]
"""A unique name for one call of a job, the pickled addresses of its clients, the pickled work function with its
`CallerRelease`, and the source of the modules that this second pickle needs.
"""


class Missing(NamedTuple):
    """The result of a task that did no work, because `process` lacks the parcel."""

    process: str


class _ParcelMissing(Exception):
    """A task had only the name of its parcel, and this process has not cached that parcel."""


def emptied(parcel: Parcel) -> Parcel:
    """Return a copy of the parcel that has only its name."""
    return Sealed((parcel.content[0], b"", b"", []))


def pack(executor: Executor, clients: Sequence[Any], work: object) -> Parcel:
    """Return the parcel for the workers of an executor. Raises InvalidArgument if something cannot be pickled."""
    addresses = [address_of(client) for client in clients]
    dumps = functools.partial(_dumps, _pickler(executor))
    try:
        pickled_addresses = dumps(addresses)
    except Exception as error:
        raise InvalidArgument(
            f"the options of the client cannot be sent to the workers ({error}): define token_provider and "
            "interceptors at the top level of a module"
        ) from error
    try:
        of_caller = _release_of(executor, work)
        return Sealed((uuid.uuid4().hex, pickled_addresses, dumps((work, of_caller)), of_caller.sources))
    except Exception as error:
        raise InvalidArgument(
            f"the job cannot be sent to the workers ({error}): define its functions and classes at the top level of a "
            "module, or use a ThreadPoolExecutor"
        ) from error


def _pickler(executor: Executor) -> Any:
    """Return the class that pickles the tasks of an executor."""
    if not isinstance(executor, ProcessPoolExecutor):
        # Dask and its like bring cloudpickle, which also sends the functions and classes of a script.
        with contextlib.suppress(ImportError):
            import cloudpickle  # type: ignore[import-untyped,import-not-found,unused-ignore]  # it is optional

            return cloudpickle.Pickler
    return pickle.Pickler


def _dumps(pickler: Any, value: object) -> bytes:
    file = io.BytesIO()
    pickler(file).dump(value)
    return file.getvalue()


def _release_of(executor: Executor, work: object) -> CallerRelease:
    pickler = _pickler(executor)
    by_value = []
    if pickler is not pickle.Pickler:
        by_value = ["__main__", *sys.modules["cloudpickle"].list_registry_pickle_by_value()]
    pickled: dict[int, object] = {}
    _dumps(type("Noting", (pickler,), {"persistent_id": lambda _, value: pickled.update({id(value): value})}), work)
    return CallerRelease(list(pickled.values()), by_value)


def _loads(pickled: bytes, sources: Sequence[ModuleSource] = ()) -> Any:
    try:
        for source in sources:
            source.load()
        return pickle.loads(pickled)
    except TikvError as error:
        error.add_note("This error is from a worker of the executor, which must reach the files of the job.")
        raise
    except Exception as error:
        raise InvalidArgument(
            f"a worker cannot load the job ({type(error).__name__}: {error}): it needs the same modules as the "
            f"caller, and the same version of pytikv. The worker has pytikv {__version__}. If the job uses a class or "
            "a function of a notebook, move that into a module"
        ) from error


class _Connections:
    """The open clients of this process, keyed by their pickled addresses. The lock of `_ParcelCache` guards them."""

    def __init__(self) -> None:
        self._opened: dict[bytes, tuple[list[Any], contextlib.ExitStack]] = {}
        self._users = Counter[bytes]()

    @contextlib.contextmanager
    def use(self, addresses: bytes) -> Iterator[list[Any]]:
        if addresses not in self._opened:
            with contextlib.ExitStack() as stack:
                clients = [stack.enter_context(_connect(address)) for address in _loads(addresses)]
                self._opened[addresses] = clients, stack.pop_all()
        self._users[addresses] += 1
        try:
            yield self._opened[addresses][0]
        finally:
            self._users[addresses] -= 1
            if not self._users[addresses]:
                del self._users[addresses]
                self._opened.pop(addresses)[1].close()


class _Unpacked:
    """An unpickled work function with its open clients, shared by the threads of this process."""

    def __init__(self, parcel: Parcel, connections: _Connections) -> None:
        _, addresses, pickled, sources = parcel.content
        self.work, of_caller = _loads(pickled, sources)
        self.warnings: list[str] = of_caller.warnings()
        with contextlib.ExitStack() as stack:
            self.clients = stack.enter_context(connections.use(addresses))
            if isinstance(self.work, contextlib.AbstractContextManager):
                stack.enter_context(self.work)
            self._stack = stack.pop_all()
        self.running_slices = 0
        self.used_at = monotonic()
        self.timer: threading.Timer | None = None

    def close(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
        self._stack.close()


def _connect(address: Address) -> Any:
    try:
        return address.connect()
    except TikvError as error:
        error.add_note("This error is from a worker of the executor, which connects with the options of the client.")
        raise


class _ParcelCache:
    """The parcels that this process has unpacked."""

    def __init__(self) -> None:
        self._lock = OuterMutex()
        self._unpacked: dict[str, _Unpacked] = {}
        self._connections = _Connections()

    @contextlib.contextmanager
    def use(self, parcel: Parcel) -> Iterator[_Unpacked]:
        name, _, pickled, _ = parcel.content
        with self._lock:
            if name not in self._unpacked:
                if not pickled:
                    raise _ParcelMissing
                self._unpacked[name] = _Unpacked(parcel, self._connections)
                self._watch(name, IDLE_S)
            one = self._unpacked[name]
            one.running_slices += 1
        try:
            yield one
        finally:
            with self._lock:
                one.running_slices -= 1
                one.used_at = monotonic()

    def _watch(self, name: str, seconds: float) -> None:
        # A timer is a thread, so starting one for each slice would cost more than sending the slice.
        timer = self._unpacked[name].timer = threading.Timer(seconds, self._release_if_idle, [name])
        timer.daemon = True
        timer.start()

    def _release_if_idle(self, name: str) -> None:
        with self._lock:
            if (one := self._unpacked.get(name)) is None:
                return
            left_s = IDLE_S if one.running_slices else one.used_at + IDLE_S - monotonic()
            if left_s > 0:
                self._watch(name, left_s)
            else:
                self._unpacked.pop(name).close()

    def release(self, name: str) -> None:
        with self._lock:
            if name in self._unpacked and not self._unpacked[name].running_slices:
                self._unpacked.pop(name).close()


_parcel_caches: Final[dict[int, _ParcelCache]] = {}
"""One cache for each process id, because a forked child must not use the lock and the timers of its parent."""


def _parcel_cache() -> _ParcelCache:
    return _parcel_caches.setdefault(os.getpid(), _ParcelCache())


def release(parcel: Parcel) -> None:
    """Close a parcel's clients in this process. The caller has some if its executor ran tasks in the same process."""
    _parcel_cache().release(parcel.content[0])


def try_parcel(parcel: Parcel) -> None:
    """The first task of a job. It raises if the worker cannot load the work function, or cannot connect."""

    def unpack() -> None:
        with _parcel_cache().use(parcel):
            pass

    contextvars.Context().run(unpack)


def pytikv_slice(parcel: Parcel, request: Sealed[SliceRequest]) -> SliceResult | Missing:
    """Run one slice in a worker process. Executors name their tasks after this function."""

    def run() -> SliceResult:
        with _parcel_cache().use(parcel) as one:
            if not request.content.warned.issuperset(one.warnings):
                return SliceResult(request.content.part, 0, [], warnings=one.warnings)
            ended = run_slice(one.clients, one.work, request.content)
        return ended if ended.error is None else ended._replace(error=_sendable(ended.error))

    try:
        # A forked worker inherits the deadline and the transaction of the call that started the pool, so start afresh.
        return run_in_context(request.context, run)
    except _ParcelMissing:
        return Missing(f"{_PROCESS}/{os.getpid()}")


def run_slice(clients: Sequence[Any], work: Work, request: SliceRequest) -> SliceResult:
    """Run a slice in this thread. An error is returned, not raised, so that the progress before it is kept."""
    time_slice = TimeSlice(request, clients, monotonic)
    worker = f"{_PROCESS}/{os.getpid()}/{threading.get_ident()}"
    try:
        running: Any = work(time_slice)
        if running is not None:
            runtime_of(clients[0]).run(running)
    except Exception as error:
        return time_slice.ended(error, worker)
    return time_slice.ended(None, worker)


def _sendable(error: BaseException) -> BaseException:
    """Prepare a worker's error for the caller: replace it by WorkerFailed if it cannot be pickled.

    Pickling drops the traceback, so it is added as a note unless the error is one of pytikv's.
    """
    where = "".join(traceback.format_tb(error.__traceback__))
    is_own = isinstance(error, TikvError)
    try:
        pickle.loads(pickle.dumps(error))
    except Exception:
        notes = getattr(error, "__notes__", [])
        error = WorkerFailed(f"a worker has raised {type(error).__name__}: {error}", retryable=False)
        error.__notes__ = notes
    if not is_own:
        error.add_note(f"Traceback in the worker:\n{where.rstrip()}")
    return error
