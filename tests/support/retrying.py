"""A client of either twin that retries a body, so that one coroutine tests both.

A body awaits `done(...)` for each call. With a blocking client it never waits.
"""

import asyncio
import contextlib
import itertools

import pytest

import pytikv
from tests.support.every_call import done, inside, run_now
from tests.support.rivals import as_rival

TWINS = pytest.mark.parametrize("twin", ["blocking", "asyncio"])
STORES = pytest.mark.parametrize("kind", ["embedded", "served"])
MODES = pytest.mark.parametrize("pessimistic", [False, True], ids=["optimistic", "pessimistic"])
LEVELS = pytest.mark.parametrize("isolation", ["SI", "serializable"])
STRICTNESS = pytest.mark.parametrize("strict", [False, True], ids=["lenient", "strict"])

_numbers = itertools.count()


@pytest.fixture(scope="module")
def places(new_module_place):
    """A store of each kind, for all tests of a module."""
    return {kind: new_module_place(kind) for kind in ("embedded", "served")}


class Program:
    """A client with keys of its own, which counts the attempts of `retried`."""

    def __init__(self, place, twin, stack):
        self.prefix = b"program %d/" % next(_numbers)
        self.attempts = 0
        self.db = None
        self._place = place
        self._is_blocking = twin == "blocking"
        self._stack = stack

    async def connect(self, url=None, *, is_raw=False, **options):
        """Return another client of the same twin."""
        kind = getattr(pytikv, "Async" * (not self._is_blocking) + ("RawClient" if is_raw else "TransactionClient"))
        client = await done(kind.connect(url or self._place.url, **(self._place.options | options)))
        return await self._stack.enter_async_context(inside(client))

    def function(self, body):
        """Return a body as a function for this twin's `run`."""
        return (lambda *args: run_now(body(*args))) if self._is_blocking else body

    async def retried(self, body, *args, attempts=5, **options):
        """Run `body(txn, *args)` until it commits."""

        async def counted(txn, *args):
            self.attempts += 1
            await body(txn, *args)

        await done(self.db.run(self.function(counted), *args, attempts=attempts, **options))

    async def lose(self, txn, times=1):
        """Let the first attempts fail with a conflict. Call it at the end of the body."""
        key = self.prefix + b"contested"
        if self.attempts > times:
            return
        # A pessimistic transaction would only wait for a rival.
        if txn.is_pessimistic:
            raise pytikv.Deadlock("lost")
        await done(txn.put(key, b"mine"))
        with as_rival():
            async with inside(self.db.begin()) as rival:
                await done(rival.put(key, b"theirs"))

    async def number(self, name):
        """Return the stored number of a key, 0 if it is missing."""
        return int(await done(self.db.snapshot().get(self.prefix + name)) or 0)

    async def add(self, txn, name, amount):
        """Add to the number of a key."""
        key = self.prefix + name
        number = int(await done(txn.get_for_update(key) if txn.is_pessimistic else txn.get(key)) or 0)
        await done(txn.put(key, b"%d" % (number + amount)))

    async def add_alone(self, name, amount, db=None, **options):
        """Like `add`, in a transaction of its own."""
        await done((db or self.db).run(self.function(self.add), name, amount, **options))


def play(script, place, twin="blocking", **options):
    """Await `script(program)`. `options` are those of its client."""

    async def main():
        async with contextlib.AsyncExitStack() as stack:
            program = Program(place, twin, stack)
            program.db = await program.connect(**options)
            await script(program)

    run_now(main()) if twin == "blocking" else asyncio.run(main())
