"""Programs with default options continue while their server is killed and restarted on other ports.

A blocking and an asyncio program write and read raw data and transactions. Meanwhile, the server is repeatedly killed
and started with the same data at other ports, both store and PD. Every call must succeed, and every result must be
right. `python -m tests.client.test_moved_server 10` does it ten times and prints the figures.
"""

import asyncio
import contextlib
import dataclasses
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from typing import Final

import pytest

import pytikv
from pytikv.testing.server import ServerProcess

pytestmark = [pytest.mark.process, pytest.mark.python_version]

_ROUNDS_BETWEEN: Final = 20
_PATIENCE_S: Final = 60.0
_COUNTER: Final = b"count"


@dataclasses.dataclass(frozen=True, slots=True)
class Figures:
    name: str
    moves: int
    calls: int
    longest_s: float
    """The longest call. It began while the server was down."""

    def __str__(self) -> str:
        return (
            f"{self.name}: {self.calls} calls through {self.moves} kills and moves, no error; "
            f"the longest took {self.longest_s:.2f} s"
        )


class Program:
    def __init__(self, name: str, work: Callable[[str, Program], None], url: str) -> None:
        self.name = name
        self.calls = self.rounds = 0
        self.longest_s = 0.0
        self.is_over = False
        self._error: BaseException | None = None
        self._moved = threading.Condition()
        self._thread = threading.Thread(target=self._run, args=(work, url), name=name)
        self._thread.start()

    def _run(self, work: Callable[[str, Program], None], url: str) -> None:
        try:
            work(url, self)
        except BaseException as error:
            # `wait_for_rounds` or `end` raises the error again.
            self._error = error
        with self._moved:
            self.is_over = True
            self._moved.notify_all()

    @contextlib.contextmanager
    def call(self) -> Iterator[None]:
        """Count a call and measure its time."""
        began = time.monotonic()
        yield
        self.calls += 1
        self.longest_s = max(self.longest_s, time.monotonic() - began)

    def finish_round(self) -> None:
        """Report that all results of a round were right."""
        with self._moved:
            self.rounds += 1
            self._moved.notify_all()

    def wait_for_rounds(self, count: int) -> None:
        """Wait until the program has completed `count` more rounds. Raises its error."""
        with self._moved:
            wanted = self.rounds + count
            in_time = self._moved.wait_for(lambda: self.rounds >= wanted or self.is_over, _PATIENCE_S)
        if self._error is not None:
            raise self._error
        if not in_time:
            raise TimeoutError(f"the {self.name} program makes no progress")

    def end(self) -> None:
        """Stop the program. Raises its error."""
        self.is_over = True
        self._thread.join()
        if self._error is not None:
            raise self._error


def _expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise AssertionError(f"found {found!r}, expected {wanted!r}")


def _work_blocking(url: str, program: Program) -> None:
    def add(txn: pytikv.Transaction) -> None:
        txn.put(_COUNTER, b"%d" % (int(txn.get(_COUNTER) or 0) + 1))

    with pytikv.RawClient.connect(url, retry_lost_writes=True) as kv, pytikv.TransactionClient.connect(url) as db:
        while not program.is_over:
            pairs = {b"blocking/%d" % n: b"%d" % program.rounds for n in range(5)}
            with program.call():
                kv.put(b"blocking/0", b"%d" % program.rounds)
            with program.call():
                kv.batch_put(pairs)
            with program.call():
                _expect(dict(kv.scan(b"blocking/", b"blocking0")), pairs)
            with program.call():
                db.run(add)
            program.finish_round()


async def _work_asyncio(url: str, program: Program) -> None:
    async def add(txn: pytikv.AsyncTransaction) -> None:
        await txn.put(_COUNTER, b"%d" % (int(await txn.get(_COUNTER) or 0) + 1))

    async with (
        await pytikv.AsyncRawClient.connect(url, retry_lost_writes=True) as kv,
        await pytikv.AsyncTransactionClient.connect(url) as db,
    ):
        while not program.is_over:
            pairs = {b"asyncio/%d" % n: b"%d" % program.rounds for n in range(5)}
            with program.call():
                await kv.put(b"asyncio/0", b"%d" % program.rounds)
            with program.call():
                await kv.batch_put(pairs)
            with program.call():
                _expect({key: value async for key, value in kv.scan(b"asyncio/", b"asyncio0")}, pairs)
            with program.call():
                await db.run(add)
            program.finish_round()


def run(moves: int) -> list[Figures]:
    """Run both programs while the server moves `moves` times. Raises their first error."""
    with tempfile.TemporaryDirectory() as data, ServerProcess(data, api_version="2") as server:
        addresses = [server.pd_address]
        server.restart(pd_address="127.0.0.1:0")
        addresses.append(server.pd_address)
        url = f"tikv://{','.join(addresses)}"
        programs = [
            Program("blocking", _work_blocking, url),
            Program("asyncio", lambda url, program: asyncio.run(_work_asyncio(url, program)), url),
        ]
        try:
            for move in range(moves):
                for program in programs:
                    program.wait_for_rounds(_ROUNDS_BETWEEN)
                server.restart(kill=True, pd_address=addresses[move % 2])
            for program in programs:
                program.wait_for_rounds(_ROUNDS_BETWEEN)
        finally:
            for program in programs:
                program.end()
        with pytikv.TransactionClient.connect(url) as db:
            _expect(int(db.snapshot().get(_COUNTER) or 0), sum(program.rounds for program in programs))
        return [Figures(one.name, moves, one.calls, one.longest_s) for one in programs]


def main(arguments: list[str]) -> int:
    """Run the number of moves in the first argument, by default ten, and print the figures."""
    for figures in run(int(arguments[0]) if arguments else 10):
        sys.stdout.write(f"{figures}\n")
    return 0


@pytest.mark.long
def test_no_call_fails_while_the_server_moves(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["2"]) == 0
    assert "blocking: " in capsys.readouterr().out


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
