"""The options `--processes` and `--dask` of the commands that run a job."""

from __future__ import annotations

import contextlib
import dataclasses
import signal
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from pytikv.tools.cli.failures import CONNECTION, USAGE, Failure

if TYPE_CHECKING:
    from concurrent.futures import Executor

_CONNECT_S = 10


@dataclasses.dataclass(frozen=True)
class WorkerFlags:
    """Where the parts of a job run."""

    processes: Annotated[
        int | None, typer.Option(metavar="N", ge=1, le=1024, description="Run the job in this many processes.")
    ] = None
    dask: Annotated[
        str | None, typer.Option(metavar="ADDRESS", description="Run the job on the workers of this Dask scheduler.")
    ] = None

    @contextlib.contextmanager
    def executor(self, prepare: Callable[[], object] | None = None) -> Iterator[Executor | None]:
        """Provide the executor, or None without either option. Each new process first calls `prepare`, if given."""
        if self.processes is not None and self.dask is not None:
            raise Failure("--processes and --dask exclude each other", code=USAGE)
        if self.processes is not None:
            with _process_pool(self.processes, prepare) as pool:
                yield pool
        elif self.dask is not None:
            with _dask_executor(self.dask) as executor:
                yield executor
        else:
            yield None


def _process_pool(count: int, prepare: Callable[[], object] | None) -> Executor:
    import multiprocessing
    from concurrent.futures import ProcessPoolExecutor

    try:
        # A fork would copy the locks of the client's threads.
        return ProcessPoolExecutor(count, multiprocessing.get_context("spawn"), _start_process, (prepare,))
    except ValueError as error:
        # Windows allows at most 61.
        raise Failure(f"--processes is too high for this system: {error}", code=USAGE) from None


def _start_process(prepare: Callable[[], object] | None) -> None:
    import multiprocessing.process
    import os
    import threading

    def end_with(parent: multiprocessing.process.BaseProcess) -> None:
        parent.join()
        os._exit(1)

    # Ctrl-C reaches the whole group of processes. The command stops its workers after their turns.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # The workers of a killed pool would wait for tasks for ever.
    threading.Thread(target=end_with, args=[multiprocessing.parent_process()], daemon=True).start()
    if prepare is not None:
        prepare()


@contextlib.contextmanager
def _dask_executor(address: str) -> Iterator[Executor]:
    try:
        import distributed  # type: ignore[import-not-found,unused-ignore]  # it is optional
    except ImportError:
        raise Failure("--dask needs Dask", advice='pip install "pytikv[dask]"', code=USAGE) from None
    try:
        client = distributed.Client(address, timeout=_CONNECT_S, set_as_default=False)  # type: ignore[no-untyped-call,unused-ignore]  # Dask has few types
    except (OSError, ValueError) as error:
        advice = "give the scheduler's address, such as tcp://127.0.0.1:8786"
        raise Failure(f"no Dask scheduler responds at {address}: {error}", advice=advice, code=CONNECTION) from None
    with client:
        yield client.get_executor()  # type: ignore[no-untyped-call,unused-ignore]  # as above
