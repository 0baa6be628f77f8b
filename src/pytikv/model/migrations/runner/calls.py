"""Drive a `Runner` for a blocking or an asyncio client, and call the functions of its `Run` steps.

A migration must work with both kinds of client. So a plain function always gets a blocking client, and an `async`
function an asyncio client. Both are views of the caller's client, so that closing them has no effect.
"""

import contextlib
import inspect
from collections.abc import Awaitable, Iterator
from typing import cast

from pytikv.client.handover import blocking_client
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.migrations.runner.loop import FunctionCall, Options, Runner
from pytikv.model.migrations.runner.status import StepStatus
from pytikv.model.migrations.runner.tasks import Folder
from pytikv.model.schema.catalog.leases import Leases


def run_blocking(db: TransactionClient, folder: Folder, options: Options) -> list[StepStatus]:
    """Run `apply` or `finish` with a blocking client, and return the completed steps.

    The non-async functions of `Run` steps are called in this thread, so that Ctrl-C reaches them.
    """
    if not folder.places:
        return []
    runner, run = Runner(core_of(db), folder, options), runtime_of(db).run
    try:
        has_work = run(runner.start())
        while has_work and (call := run(runner.proceed())):
            try:
                if inspect.iscoroutinefunction(call.function):
                    run(_call_async(core_of(db), call))
                else:
                    _call_plain(db, call)
            except Exception as error:
                run(runner.end_call(call, error))
            except KeyboardInterrupt as interrupt:
                run(runner.interrupt_call(call, interrupt))
                raise
            else:
                run(runner.end_call(call, None))
    finally:
        run(runner.close())
    run(runner.try_classes())
    return runner.steps


async def run_async(db: AsyncTransactionClient, folder: Folder, options: Options) -> list[StepStatus]:
    """Run `apply` or `finish` with an asyncio client, and return the completed steps.

    The non-async functions of `Run` steps are called in another thread.
    """
    if not folder.places:
        return []
    runner = Runner(db, folder, options)
    try:
        has_work = await runner.start()
        while has_work and (call := await runner.proceed()):
            try:
                if inspect.iscoroutinefunction(call.function):
                    await _call_async(db, call)
                else:
                    await backend_of(db).rt.run_blocking(_call_blocking, db, call)
            except Exception as error:
                await runner.end_call(call, error)
            else:
                await runner.end_call(call, None)
    except GeneratorExit:
        # A coroutine that is being closed cannot wait.
        raise
    except BaseException:
        await runner.close()
        raise
    await runner.close()
    await runner.try_classes()
    return runner.steps


@contextlib.contextmanager
def _refusing_cascades(db: AsyncTransactionClient, call: FunctionCall) -> Iterator[None]:
    """While a `Run` function executes, refuse the cascading deletes that an earlier migration is about to remove.

    The mark is on the connection and not on the calling task, because the function may use threads.
    """
    with contextlib.ExitStack() as stack:
        for place, references in call.ending_cascades.items():
            ending = Leases.of(backend_of(db), place.catalog_key).ending_cascades
            for fields in references:
                ending.append(fields)
                stack.callback(ending.remove, fields)
        yield


async def _call_async(db: AsyncTransactionClient, call: FunctionCall) -> None:
    with _refusing_cascades(db, call):
        await cast("Awaitable[object]", call.function(db.with_options()))


def _call_blocking(db: AsyncTransactionClient, call: FunctionCall) -> None:
    function = call.function
    with contextlib.ExitStack() as stack:
        try:
            client = stack.enter_context(blocking_client(db))
        except InvalidArgument as error:
            raise InvalidArgument(
                f"the function {function.__name__} needs a second, blocking client, which this asyncio client cannot "
                "provide: give a store in memory a name, as in embedded://:memory:test, or make the function async"
            ) from error
        assert isinstance(client, TransactionClient)
        _call_plain(client, call)


def _call_plain(db: TransactionClient, call: FunctionCall) -> None:
    function = call.function
    with _refusing_cascades(core_of(db), call):
        result = function(db.with_options())
    if inspect.iscoroutine(result):
        result.close()
    if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise WrongType(
            f"{function.__name__} has only returned a {type(result).__name__}, so its code has not run: give Run a "
            "function without yield, and define it with `async def` if it has something to await"
        )
