"""Lets a task wait for the operations that other tasks have started in the same transaction. See `lifecycle`."""

from __future__ import annotations

from pytikv.calls.current import current_deadline
from pytikv.client.txn.lifecycle import BUSY, OPEN, Lifecycle
from pytikv.errors import DeadlineExceeded, InvalidArgument
from pytikv.rt.interface import Future, Runtime


async def wait_for_turn(life: Lifecycle, rt: Runtime) -> None:
    """Wait for the earlier operations. The caller must then start its own before it waits for anything else.

    Each of them has a deadline of its own, so only an ambient deadline ends this wait.
    """
    if rt.exclusive_connections:
        # This is a blocking transaction, so the other operation belongs to another thread.
        raise InvalidArgument(BUSY)
    rt.check_loop()
    turn: Future[None] = rt.create_future()
    life.join(turn)
    try:
        await rt.wait(turn, current_deadline())
    except BaseException as error:
        life.give_up(turn)
        if isinstance(error, TimeoutError):
            raise DeadlineExceeded("timed out while waiting for earlier calls in the same transaction") from None
        raise
    if life.state is OPEN:
        life.token.append(None)
    else:
        # The caller will be refused without taking the token, so it goes on to the next one now.
        life.leave()
