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

from __future__ import annotations

import contextlib
import contextvars
import functools
import importlib
import io
import os
import pickle
import sys
import textwrap
import threading
import traceback
import types
import uuid
from collections import Counter
from collections.abc import Collection, Hashable, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from typing import Any, Final, Generic, NamedTuple, TypeVar

from pytikv._version import __version__
from pytikv.calls.context import CallContext
from pytikv.calls.current import run_in_context
from pytikv.client.handover import Address, address_of
from pytikv.client.txn.for_tables.access import runtime_of
from pytikv.errors import InvalidArgument, TikvError
from pytikv.introspection.functions import is_library
from pytikv.introspection.import_log import IMPORT_LOG
from pytikv.introspection.module_versions import file_of, has_version, versions_of
from pytikv.introspection.used_globals import (
    ConstantDigest,
    GlobalName,
    UsedGlobals,
    ValueDigest,
    code_digest,
    module_name,
)
from pytikv.jobs.errors import WorkerFailed
from pytikv.jobs.source_modules import ModuleSource, source_of
from pytikv.jobs.turns import Ended, Order, Turn, Work
from pytikv.rt.clock import monotonic

T = TypeVar("T")

IDLE_S: Final = 10.0

_PROCESS: Final = uuid.uuid4().hex


class Sealed(Generic[T]):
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


class _NotOnShelf(Exception):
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
            "caller, and the same version of pytikv"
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
        # A timer is a thread, so starting one for each slice would cost more than sending the slice.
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
"""One cache for each process id, because a forked child must not use the lock and the timers of its parent."""


def _shelf() -> _Shelf:
    return _shelves.setdefault(os.getpid(), _Shelf())


def release(parcel: Parcel) -> None:
    """Close a parcel's clients in this process. The caller has some if its executor ran tasks in the same process."""
    _shelf().release(parcel.content[0])


def try_parcel(parcel: Parcel) -> None:
    """The first task of a job. It raises if the worker cannot load the work function, or cannot connect."""

    def unpack() -> None:
        with _shelf().use(parcel):
            pass

    contextvars.Context().run(unpack)


def pytikv_turn(parcel: Parcel, order: Sealed[Order]) -> Ended | Missing:
    """Run one slice in a worker process. Executors name their tasks after this function."""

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
    """Run a slice in this thread. An error is returned, not raised, so that the progress before it is kept."""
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


# --- releases ---------------------------------------------------------------------------------------------------------
# Refuse a worker that has other tables, code or constants than its caller. A pickle has only their names.
#
# The caller sends a digest of each global name that the job can reach. A worker with equal digests runs the job, and
# the caller logs it if its files differ. If a digest differs although both have imported the same sources, the name is
# a variable, such as a cache, and the caller logs it. If the sources differ too, the worker is refused. Where a source
# is unknown, it is refused only for other code or another immutable constant, unless its package was installed anew
# under it. The caller also logs what cannot be compared.
#
# To know the sources, `pytikv.model` adds an entry to `sys.meta_path` that reads your files as they are imported.
# Installed packages are compared only if the job's own functions or classes are from them. A module whose name the job
# computes is not compared.

_ADVICE: Final = "start the workers again with the caller's release, and the caller too if its own files have changed"
_OWN_VALUE: Final = "a worker has its own value of {}: if it needs the caller's, pass that with functools.partial"
_OWN_RUN: Final = (
    "a worker has its own value of {}, since it runs a migration file only once: if that value comes from the "
    "environment, such as the name of a tenant, start the workers anew with the caller's environment"
)
_UNCOMPARED: Final = (
    "a worker uses its own value of {}, which cannot be compared with the caller's: if that may be out of date, start "
    "the workers again"
)
_EDITED: Final = (
    "a worker may have another version of module {} than the caller. The job runs, because its functions and constants "
    "are equal: if it depends on anything else there, start the workers again"
)

_OTHER_PYTIKV: Final = "a worker has pytikv {}, but the caller has {}: install the same version for both"

IMPORT_LOG.start()


class _Constants(NamedTuple):
    """Digests of what a running process cannot change in a global value: its immutable contents and its code."""

    immutable: bytes
    code: dict[str, set[bytes]]
    """The digests of the value's class and of the functions that it contains, by name, even if the value is mutable."""

    @staticmethod
    def of(value: object, whole: ValueDigest, packages: Collection[str]) -> _Constants:
        code = {type(value).__qualname__: {ConstantDigest(type(value), packages).digest}}
        for function in whole.functions:
            name = f"{module_name(function.__module__)}.{function.__qualname__}"
            code.setdefault(name, set()).add(code_digest(function, packages))
        return _Constants(ConstantDigest(value, packages).digest, code)

    def has_other_code(self, other: _Constants) -> bool:
        # Lambdas share a name, and a cache may have more of them in one process.
        pairs = [(self.code[name], other.code[name]) for name in self.code.keys() & other.code.keys()]
        return any(mine - theirs and theirs - mine for mine, theirs in pairs)


class CallerRelease:
    """A fingerprint of the caller's pytikv version, tables and code, which a worker compares with its own.

    `pickled` lists all objects in the pickle of the work function. `by_value` names the modules whose code the pickle
    contains, and which therefore need no comparison.
    """

    def __init__(self, pickled: Sequence[Any], by_value: Collection[str] = ()) -> None:
        self._pytikv_version = __version__
        tables = [one for one in pickled if hasattr(type(one), "_declaration_for_workers")]
        self._tables = [(table, table._declaration_for_workers()) for table in tables]

        code = list(filter(_is_code_of_program, pickled))
        self._packages = {module_name(one.__module__).partition(".")[0] for one in code}
        used = UsedGlobals(self._packages)
        modules = [one.__name__ for one in pickled if type(one) is types.ModuleType]
        used.add_modules(name for name in modules if not _is_within(name, by_value))
        for one in code:
            _add_root(used, one, by_value)
        used.follow()

        self._digests = {name: found.digest for name, found in used.digests.items()}
        self._constants = {name: _Constants.of(name.value, one, self._packages) for name, one in used.digests.items()}
        self._variables = used.assigned.union(filter(_is_session_state, used.digests))
        self._versions = versions_of({name.module for name in (*used.digests, *used.skipped)}, self._packages)
        self._uncompared = [name for name, found in used.digests.items() if not found.is_complete]
        self._uncompared += sorted(used.skipped)
        self._unimported = versions_of(used.unimported, self._packages)
        self.sources = list(filter(None, map(source_of, self._versions)))
        """The modules that a worker must load before it can unpickle the job."""

    def require_same(self) -> list[str]:
        """In a worker, raise InvalidArgument if its code differs. Return the names of the variables that differ."""
        # Pickles hold the fields of options and queries by position, and each minor version may move them.
        if _minor_version(self._pytikv_version) != _minor_version(__version__):
            raise InvalidArgument(_OTHER_PYTIKV.format(__version__, self._pytikv_version))
        for table, (name, digest) in self._tables:
            if table._declaration_for_workers() != (name, digest):
                raise InvalidArgument(f"a worker has other fields or types for {name} than the caller: {_ADVICE}")
        # The caller has no values of a module that only the body of a function imports.
        _require_versions(self._unimported, "the job may import it")

        own = self._own_digests()
        differing = [name for name, digest in self._digests.items() if own[name].digest != digest]
        if differing:
            _require_versions(self._versions, f"{differing[0]} differs")
            self._require_constants({name: own[name] for name in differing})
        elif self._uncompared:
            _require_versions(self._versions, f"{self._uncompared[0]} cannot be compared")
        return list(map(str, differing))

    def _require_constants(self, differing: dict[GlobalName, ValueDigest]) -> None:
        """Raise InvalidArgument if the `differing` globals have other code or other immutable values.

        If both processes imported the same sources, a global that differs is a variable, and is accepted.
        """
        has_equal_sources = not self.edited_modules()
        for name, whole in differing.items():
            if has_equal_sources and name.module in self._versions:
                continue
            own, wanted = _Constants.of(name.value, whole, self._packages), self._constants[name]
            # If the package was upgraded while the worker ran, a differing dict is probably an outdated constant.
            is_outdated = IMPORT_LOG.is_reinstalled(name.module, file_of(name.module))
            has_other_constant = name not in self._variables and (is_outdated or own.immutable != wanted.immutable)
            if has_other_constant or own.has_other_code(wanted):
                raise _refusal(name.module, f"{name} differs")

    def edited_modules(self) -> list[str]:
        """In a worker, return the job's modules and their imports whose sources may differ from the caller's.

        Equal digests do not rule out a difference, because an import can have side effects such as changing the
        environment.
        """
        versions = self._versions | self._unimported
        return [module for module, version in versions.items() if not has_version(module, version)]

    def warnings(self) -> list[str]:
        """Like `require_same`, but return the warnings that the caller should log."""
        differing = self.require_same()
        texts = [(_OWN_RUN if source_of(name.partition(".")[0]) else _OWN_VALUE).format(name) for name in differing]
        if self._pytikv_version != __version__:
            texts.append(_OTHER_PYTIKV.format(__version__, self._pytikv_version))
        if uncompared := [name for name in map(str, self._uncompared) if name not in differing]:
            texts.append(_UNCOMPARED.format(textwrap.shorten(", ".join(uncompared), 300)))
        return texts + [_EDITED.format(module) for module in self.edited_modules()[:1]]

    def _own_digests(self) -> dict[GlobalName, ValueDigest]:
        for module in sorted({name.module for name in self._digests}):
            # The code may import it only in a branch that never runs here.
            with contextlib.suppress(Exception):
                importlib.import_module(module)
        return {name: ValueDigest(name.value, self._packages) for name in self._digests}


def _minor_version(version: str) -> list[str]:
    return version.split(".")[:2]


def _require_versions(versions: dict[str, str], reason: str) -> None:
    for module, version in versions.items():
        if has_version(module, version) is False:
            raise _refusal(module, reason)


def _refusal(module: str, reason: str) -> InvalidArgument:
    return InvalidArgument(f"a worker has another version of module {module} than the caller, and {reason}: {_ADVICE}")


def _is_code_of_program(value: Any) -> bool:
    if not isinstance(value, (type, types.FunctionType, functools._lru_cache_wrapper)):
        return False
    # The program's function may be inside a library's decorator.
    is_own = not is_library(value) or not is_library(getattr(value, "__wrapped__", value))
    return is_own and not _is_within(str(value.__module__), ["cloudpickle"])


def _is_within(module: str, packages: Collection[str]) -> bool:
    return any(f"{module}.".startswith(f"{package}.") for package in packages)


def _add_root(used: UsedGlobals, code: Any, by_value: Collection[str]) -> None:
    home, (first, *rest) = module_name(code.__module__), code.__qualname__.split(".")
    found = GlobalName(home, first).value
    for name in rest:
        found = getattr(found, name, None)
    if found is code and not _is_within(home, by_value):
        used.add_name(GlobalName(home, first))
    elif isinstance(code, types.FunctionType):
        used.add_function(code, has_own_globals=True)


def _is_session_state(name: GlobalName) -> bool:
    """Return True if a global may be a variable of an interactive session, which has no source file to compare."""
    return not file_of(name.module).endswith(".py") and (name.value is None or not isinstance(name.value, Hashable))
