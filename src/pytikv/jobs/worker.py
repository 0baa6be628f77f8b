"""What a task of a job carries to another process, and what runs there.

Executors log the arguments of tasks, so the arguments are wrapped in `Sealed`, whose repr hides them. The work function
is sent as pickled bytes. A worker thus unpickles it only once, and a failure to unpickle it is an error of the job
instead of a crash of the worker.

A turn carries only the name of its parcel. A worker that lacks the parcel says so, and a later turn brings it.

A worker keeps the work function and its clients between turns, and closes them when no turn has come for a while. Jobs
with equal clients share them, so the passes of one call connect only once.
"""

from __future__ import annotations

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
from typing import Any, Final, Generic, NamedTuple, TypeVar

from pytikv.calls.context import CallContext
from pytikv.calls.current import run_in_context
from pytikv.client.handover import Address, address_of
from pytikv.client.txn.for_tables.access import runtime_of
from pytikv.errors import InvalidArgument, TikvError
from pytikv.jobs.errors import WorkerFailed
from pytikv.jobs.releases import Release
from pytikv.jobs.source_modules import ModuleSource
from pytikv.jobs.turns import Ended, Order, Turn, Work
from pytikv.rt.clock import monotonic

T = TypeVar("T")

IDLE_S: Final = 10.0

_PROCESS: Final = uuid.uuid4().hex


class Sealed(Generic[T]):
    """An argument of a task. Its repr does not show the content, and an executor does not look inside."""

    # A caller of version 0.5 sends none.
    context: CallContext | None = None

    def __init__(self, content: T, context: CallContext | None = None) -> None:
        self.content = content
        self.context = context
        # Dask merges tasks with equal arguments, but the same turn may have to run again.
        self._serial = uuid.uuid4().hex

    def __repr__(self) -> str:
        return "<pytikv job>"


Parcel = Sealed[tuple[str, bytes, bytes, list[ModuleSource]]]
"""A unique name for one call of a job, a pickle of its clients' addresses, one of its work function and `Release`, and
the modules that the second pickle needs."""


class Missing(NamedTuple):
    """The result of a turn that has done nothing, because this process lacks the parcel."""

    process: str


class _NotOnShelf(Exception):
    """A parcel came without its contents, and this process has not unpacked it."""


def emptied(parcel: Parcel) -> Parcel:
    """Return a parcel that has only its name."""
    return Sealed((parcel.content[0], b"", b"", []))


def pack(executor: Executor, clients: Sequence[Any], work: object) -> Parcel:
    """Return the parcel for the workers of an executor. Raises InvalidArgument for what cannot reach them."""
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


def _release_of(executor: Executor, work: object) -> Release:
    pickler = _pickler(executor)
    by_value = []
    if pickler is not pickle.Pickler:
        by_value = ["__main__", *sys.modules["cloudpickle"].list_registry_pickle_by_value()]
    pickled: dict[int, object] = {}
    _dumps(type("Noting", (pickler,), {"persistent_id": lambda _, value: pickled.update({id(value): value})}), work)
    return Release(list(pickled.values()), by_value)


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
            "caller, and the same version of pytikv"
        ) from error


class _Connections:
    """The clients of this process, by the pickle of their addresses. The shelf's lock guards them."""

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
    """The work function of a parcel and its clients, for the threads of this process."""

    def __init__(self, parcel: Parcel, connections: _Connections) -> None:
        _, addresses, pickled, sources = parcel.content
        self.work, of_caller = _loads(pickled, sources)
        self.warnings: list[str] = of_caller.warnings()
        with contextlib.ExitStack() as stack:
            self.clients = stack.enter_context(connections.use(addresses))
            if isinstance(self.work, contextlib.AbstractContextManager):
                stack.enter_context(self.work)
            self._stack = stack.pop_all()
        self.turns = 0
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


class _Shelf:
    """The parcels that this process has unpacked."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._unpacked: dict[str, _Unpacked] = {}
        self._connections = _Connections()

    @contextlib.contextmanager
    def use(self, parcel: Parcel) -> Iterator[_Unpacked]:
        name, _, pickled, _ = parcel.content
        with self._lock:
            if name not in self._unpacked:
                if not pickled:
                    raise _NotOnShelf
                self._unpacked[name] = _Unpacked(parcel, self._connections)
                self._watch(name, IDLE_S)
            one = self._unpacked[name]
            one.turns += 1
        try:
            yield one
        finally:
            with self._lock:
                one.turns -= 1
                one.used_at = monotonic()

    def _watch(self, name: str, seconds: float) -> None:
        # A timer is a thread, so one for each turn would cost more than sending the turn.
        timer = self._unpacked[name].timer = threading.Timer(seconds, self._release_if_idle, [name])
        timer.daemon = True
        timer.start()

    def _release_if_idle(self, name: str) -> None:
        with self._lock:
            if (one := self._unpacked.get(name)) is None:
                return
            left_s = IDLE_S if one.turns else one.used_at + IDLE_S - monotonic()
            if left_s > 0:
                self._watch(name, left_s)
            else:
                self._unpacked.pop(name).close()

    def release(self, name: str) -> None:
        with self._lock:
            if name in self._unpacked and not self._unpacked[name].turns:
                self._unpacked.pop(name).close()


_shelves: Final[dict[int, _Shelf]] = {}
"""One shelf for each process id, because a forked child must not use the lock and the timers of its parent."""


def _shelf() -> _Shelf:
    return _shelves.setdefault(os.getpid(), _Shelf())


def release(parcel: Parcel) -> None:
    """Close a parcel's clients in this process. The caller has some if its executor ran tasks in the same process."""
    _shelf().release(parcel.content[0])


def try_parcel(parcel: Parcel) -> bool:
    """The first task of a job. It raises if the worker cannot load the work function, or cannot connect.

    Returns True. Version 0.5, which needs the whole parcel with each turn, returns None.
    """

    def unpack() -> None:
        with _shelf().use(parcel):
            pass

    contextvars.Context().run(unpack)
    return True


def pytikv_turn(parcel: Parcel, order: Sealed[Order]) -> Ended | Missing:
    """The task of a turn. Executors name their tasks after this function."""

    def run() -> Ended:
        with _shelf().use(parcel) as one:
            if not order.content.warned.issuperset(one.warnings):
                return Ended(order.content.part, 0, [], warnings=one.warnings)
            ended = run_turn(one.clients, one.work, order.content)
        return ended if ended.error is None else ended._replace(error=_sendable(ended.error))

    try:
        # A forked worker inherits the deadline and the transaction of the call that started the pool, so start afresh.
        return run_in_context(order.context, run)
    except _NotOnShelf:
        return Missing(f"{_PROCESS}/{os.getpid()}")


def run_turn(clients: Sequence[Any], work: Work, order: Order) -> Ended:
    """Run a turn in this thread. An error is returned with the progress before it."""
    turn = Turn(order, clients, monotonic)
    worker = f"{_PROCESS}/{os.getpid()}/{threading.get_ident()}"
    try:
        running: Any = work(turn)
        if running is not None:
            runtime_of(clients[0]).run(running)
    except Exception as error:
        return turn.ended(error, worker)
    return turn.ended(None, worker)


def _sendable(error: BaseException) -> BaseException:
    """Return the error, or a WorkerFailed if it cannot be pickled. A traceback of other code is kept as a note."""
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
