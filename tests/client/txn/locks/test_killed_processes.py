"""Transactions with client and server processes that are killed, suspended or interrupted.

`client_txn_writes` tests the same guarantees for every single request, in a simulation. Here they are tested with the
real operating system: commits are atomic, outcomes are correct, and all waits end in time.
"""

import asyncio
import contextlib
import json
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytikv
from pytikv.errors import Outcome, TikvError
from tests.support.serving import Serving

pytestmark = pytest.mark.process

TWO_PC = {"async_commit": False, "one_pc": False}
KINDS: dict[str, dict[str, Any]] = {
    "2PC": TWO_PC,
    "async commit": {"one_pc": False},
    "pessimistic": {"pessimistic": True},
    "pipelined": {"pipelined": True, "isolation": "SI", "flush_keys": 1, "flush_bytes": 1},
}
KEYS = [b"a", b"m", b"z"]
BORDERS = [b"f", b"t"]  # three regions
TTL_MS = 200


class Child:
    """A Python process that communicates by lines."""

    def __init__(self, program: str, *arguments: object) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-c", program, *map(json.dumps, arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def ask(self, question: object) -> str:
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps(question) + "\n")
        self.process.stdin.flush()
        return self.line()

    def line(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


@pytest.fixture
def start_child() -> Iterator[Callable[..., Child]]:
    children: list[Child] = []

    def start(program: str, *arguments: object) -> Child:
        children.append(Child(program, *arguments))
        return children[-1]

    yield start
    for child in children:
        child.close()


# --- killed clients, killed servers -----------------------------------------------------------------------------------

DYING = """
import json, os, signal, sys, traceback
import pytikv
from pytikv.client.txn.remote.backend import RemoteTxn

def work(url, at, served, options, value, keys):
    left = at

    def dying(send):
        async def send_and_die(self, *args):
            nonlocal left
            left -= 1
            if left == -1 and not served:
                os.kill(os.getpid(), signal.SIGKILL)
            answer = await send(self, *args)
            if left < 0 and served:
                os.kill(os.getpid(), signal.SIGKILL)
            return answer

        return send_and_die

    with pytikv.TransactionClient.connect(url) as db:
        txn = db.begin(**options)
        RemoteTxn.send = dying(RemoteTxn.send)
        RemoteTxn.prewrite_once = dying(RemoteTxn.prewrite_once)
        for key in keys:
            txn.put(key.encode(), value.encode())
        txn.commit()

for line in sys.stdin:
    pid = os.fork()
    if pid == 0:
        try:
            work(*json.loads(line))
        except BaseException:
            traceback.print_exc()
            os._exit(3)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
"""


def keys_of(victim: int) -> list[bytes]:
    return [key + b"%02d" % victim for key in KEYS]


def check_all_or_nothing(url: str, codes: dict[int, str], stored: dict[bytes, bytes]) -> None:
    """Check the keys of the victims with these exit codes, and keep `stored` equal to the whole store."""
    with pytikv.TransactionClient.connect(url) as db:
        for victim, code in codes.items():
            with pytikv.deadline(100):
                found = db.snapshot().batch_get(keys_of(victim))
            assert set(found) == set(keys_of(victim))
            values = set(found.values())
            assert values == {b"new"} or (values == {b"old"} and code != "0"), values
            stored.update(found)
        later = {key: b"later" for victim in codes for key in keys_of(victim)}
        with pytikv.deadline(100):
            assert dict(db.snapshot().scan()) == stored
            # No lock blocks a writer.
            with db.begin() as txn:
                txn.batch_put(later)
        stored.update(later)


@pytest.mark.long
@pytest.mark.parametrize(
    ("kinds", "server_dies"),
    [(list(KINDS), False), (["2PC", "async commit"], True)],
    ids=["alone", "with the server"],
)
def test_a_client_killed_at_each_request(
    start_server: Callable[..., Any],
    start_child: Callable[..., Child],
    tmp_path: Path,
    kinds: list[str],
    server_dies: bool,
) -> None:
    """Each victim has keys of its own, so that one restart of the server meets the locks of all."""
    path = str(tmp_path / "data")
    server, forker = start_server(path=path), start_child(DYING)
    codes: list[str] = []
    stored = {key: b"old" for victim in range(21 * len(kinds)) for key in keys_of(victim)}
    with pytikv.TransactionClient.connect(server.url) as db:
        db.split(BORDERS)
        db.run(lambda txn: txn.batch_put(stored))
    for kind in kinds:
        options = {"lock_ttl_ms": TTL_MS, **KINDS[kind]}
        for at, served in [(0, False), *((at, True) for at in range(20))]:
            keys = [key.decode() for key in keys_of(len(codes))]
            codes.append(forker.ask([server.url, at, served, options, "new", keys]))
            if not server_dies:
                # At once, so that the reader meets locks that have not expired.
                check_all_or_nothing(server.url, {len(codes) - 1: codes[-1]}, stored)
            if codes[-1] != "-9":
                break
        assert codes[-6:] == [*["-9"] * 5, "0"], kind
    if server_dies:
        server.kill()
        server = start_server(path=path)
        check_all_or_nothing(server.url, dict(enumerate(codes)), stored)
    server.send(signal.SIGTERM)
    assert server.wait() == 0
    with pytikv.TransactionClient.connect(f"embedded://{path}") as db:
        report = db.check_consistency()
        assert report.is_sound, str(report)


ACCOUNTS = [b"account/%02d" % number for number in range(12)]
BUYERS = 6
MIXED = [{}, TWO_PC, {"one_pc": False}, {"pessimistic": True}, {"causal": True}]


class Buyer:
    """Transfers money until the server is killed. Each transfer writes a receipt; `receipts` has its outcome."""

    def __init__(self, number: int, rng: random.Random) -> None:
        self.number = number
        self.rng = rng
        self.receipts: dict[bytes, Outcome] = {}

    async def run(self, db: pytikv.AsyncTransactionClient, goes_on: Callable[[Outcome], bool]) -> None:
        while True:
            receipt = b"receipt/%d/%06d" % (self.number, len(self.receipts))
            txn = db.begin(lock_ttl_ms=TTL_MS, **self.rng.choice(MIXED))
            with contextlib.suppress(TikvError):
                async with txn:
                    await self.transfer(txn, receipt)
            self.receipts[receipt] = txn.outcome
            if not goes_on(txn.outcome):
                return

    async def transfer(self, txn: pytikv.AsyncTransaction, receipt: bytes) -> None:
        source, target = self.rng.sample(ACCOUNTS, 2)
        found = await txn.batch_get_for_update([source, target])
        await txn.put(source, b"%d" % (int(found[source]) - 1))
        await txn.put(target, b"%d" % (int(found[target]) + 1))
        await txn.put(receipt, b"paid")


async def impatient_client(url: str) -> pytikv.AsyncTransactionClient:
    """Return a client with a short timeout. It also limits `connect`, so it has to grow on a slow machine."""
    for timeout in (1, 8):
        with contextlib.suppress(TikvError):
            return await pytikv.AsyncTransactionClient.connect(url, timeout=timeout)
    return await pytikv.AsyncTransactionClient.connect(url, timeout=64)


@pytest.mark.long
def test_outcomes_hold_when_the_server_is_killed(start_server: Callable[..., Any], tmp_path: Path) -> None:
    rng = random.Random(1)
    path = str(tmp_path / "data")
    known: dict[bytes, Outcome] = {}

    async def one_round(server: Any, number: int) -> None:
        buyers = [Buyer(10 * number + i, rng) for i in range(BUYERS)]
        async with await impatient_client(server.url) as db:
            if not number:
                patient = db.with_options(timeout=60)
                await patient.split([b"account/04", b"account/08", b"receipt/"])
                async with patient.begin() as txn:
                    for account in ACCOUNTS:
                        await txn.put(account, b"100")
            left = 10 + rng.randrange(15)

            def goes_on(outcome: Outcome) -> bool:
                nonlocal left
                if left and outcome is Outcome.APPLIED:
                    left -= 1
                    if not left:
                        server.kill()
                return left > 0

            await asyncio.gather(*(buyer.run(db, goes_on) for buyer in buyers))
        for buyer in buyers:
            known.update(buyer.receipts)

    async def check(server: Any) -> None:
        async with await pytikv.AsyncTransactionClient.connect(server.url) as db:
            snapshot = db.snapshot()
            accounts = await snapshot.batch_get(ACCOUNTS)
            assert sum(map(int, accounts.values())) == 100 * len(ACCOUNTS)
            receipts = {key async for key, _ in snapshot.scan_prefix(b"receipt/")}
            for receipt, outcome in known.items():
                if outcome is not Outcome.UNDETERMINED:
                    assert (receipt in receipts) is (outcome is Outcome.APPLIED), (receipt, outcome)
            assert receipts <= set(known)

    server = start_server(path=path)
    for number in range(2):
        asyncio.run(one_round(server, number))
        server.kill()
        server = start_server(path=path)
        asyncio.run(check(server))
    server.kill()
    assert Outcome.APPLIED in known.values()
    with pytikv.TransactionClient.connect(f"embedded://{path}") as db:
        report = db.check_consistency()
        assert report.is_sound, str(report)


# --- a server that says nothing ---------------------------------------------------------------------------------------

TIMEOUT_S = 0.2
ENDLESS = dict.fromkeys(["timeout", "rpc_timeout", "connect_timeout", "pd_timeout", "keepalive_time"], 3600)


@pytest.mark.long
def test_nothing_outlasts_its_time(start_server: Callable[..., Any]) -> None:
    """A call that ignores its limit hangs here. `test_silent_server.py` has the exact durations."""
    server = start_server(api_version="2")
    url = server.url
    with pytikv.TransactionClient.connect(url, api_version=2) as made, made.begin() as txn:
        txn.put(b"k", b"v")
    db = pytikv.TransactionClient.connect(url, api_version=2, **ENDLESS)
    # After this read, the region is known, and later reads take the fast path.
    db.snapshot().get(b"other")
    snapshot = db.with_options(timeout=TIMEOUT_S).snapshot(db.current_timestamp())

    def begun(**options: Any) -> pytikv.Transaction:
        txn = db.begin(**options)
        if not options.get("pessimistic"):
            txn.put(b"k", b"2")
        return txn

    one_pc, two_pc, locker, patient = begun(), begun(**TWO_PC), begun(pessimistic=True), begun(pessimistic=True)
    holder = begun(pessimistic=True)
    holder.lock_keys([b"held"])
    pipelined = begun(pipelined=True, isolation="SI")

    def within(seconds: float, what: Callable[[], object]) -> Callable[[], object]:
        def work() -> object:
            with pytikv.deadline(seconds):
                return what()

        return work

    waits: dict[str, Callable[[], object]] = {
        "begin": db.begin,
        "get": lambda: snapshot.get(b"k"),
        "batch_get": lambda: snapshot.batch_get([b"k", b"l"]),
        "scan": lambda: list(snapshot.scan()),
        "commit": one_pc.commit,
        "commit, 2PC": two_pc.commit,
        "commit, pipelined": pipelined.commit,
        "lock": lambda: locker.lock_keys([b"l"]),
        "lock with a wait": lambda: patient.lock_keys([b"m"], wait=0.1),
        "rollback": holder.rollback,
        "connect": lambda: pytikv.TransactionClient.connect(url, api_version=2, timeout=TIMEOUT_S),
        "split": lambda: db.split([b"s"]),
        "gc": db.gc,
        "run": within(0.1, lambda: db.run(lambda txn: txn.put(b"k", b"3"))),
        "unsafe_destroy_range": within(0.1, lambda: db.unsafe_destroy_range(b"x", b"y")),
    }
    errors: dict[str, BaseException | None] = {}

    def attempt(name: str, what: Callable[[], object]) -> None:
        try:
            what()
            errors[name] = None
        except BaseException as error:
            errors[name] = error

    server.send(signal.SIGSTOP)
    # The short limit begins only now, because the calls above must succeed on a slow machine.
    object.__setattr__(db.config, "timeout", TIMEOUT_S)
    threads = [threading.Thread(target=attempt, args=named, daemon=True) for named in waits.items()]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    attempt("close", db.close)
    server.send(signal.SIGCONT)
    for name, error in errors.items():
        if name in ("rollback", "close"):
            assert error is None
        else:
            assert isinstance(error, pytikv.ConnectionFailed | pytikv.DeadlineExceeded), (name, error)
    assert two_pc.outcome is Outcome.NOT_APPLIED
    with pytikv.TransactionClient.connect(url, api_version=2, timeout=100) as again, again.begin() as txn:
        txn.put(b"held", b"free")


# --- Ctrl-C, and a clock that is wrong --------------------------------------------------------------------------------

INTERRUPTED = """
import json, sys
import pytikv
url, options, key = map(json.loads, sys.argv[1:])
db = pytikv.TransactionClient.connect(url)
txn = db.begin(**options)
try:
    with txn:
        txn.get(key.encode())  # its region is known from now on
        txn.put(b"own", b"1")
        print("working", flush=True)
        txn.put(key.encode(), b"1")
        if not options.get("pessimistic"):
            sys.stdin.readline()
except KeyboardInterrupt:
    print("interrupted", txn.outcome.name, txn.is_open, flush=True)
db.close()
"""


def test_ctrl_c_while_waiting_for_a_lock(start_child: Callable[..., Child]) -> None:
    with Serving() as server, pytikv.TransactionClient.connect(server.url) as db:
        holder = db.begin(pessimistic=True)
        holder.lock_keys([b"held"])
        child = start_child(INTERRUPTED, server.url, {"pessimistic": True}, "held")
        assert child.line() == "working"
        # The process holds its first lock, so it is waiting for the second lock.
        with pytest.raises(pytikv.KeyLocked):
            db.begin(pessimistic=True).lock_keys([b"own"], wait=0)
        child.process.send_signal(signal.SIGINT)
        assert child.line() == "interrupted NOT_APPLIED False"
        assert child.process.wait(100) == 0
        holder.rollback()
        # The process has released its locks.
        with db.begin(pessimistic=True) as txn:
            txn.lock_keys([b"own", b"held"], wait=0)


@pytest.mark.long
def test_ctrl_c_in_a_commit_without_a_response(
    start_server: Callable[..., Any], start_child: Callable[..., Child]
) -> None:
    server = start_server()
    with pytikv.TransactionClient.connect(server.url) as db:
        child = start_child(INTERRUPTED, server.url, {"causal": True}, "key")
        assert child.line() == "working"
        server.send(signal.SIGSTOP)
        assert child.process.stdin is not None
        child.process.stdin.write("\n")
        child.process.stdin.flush()
        wait_until_sent(child.process.pid)
        child.process.send_signal(signal.SIGINT)
        assert child.line() == "interrupted UNDETERMINED False"
        server.send(signal.SIGCONT)
        assert child.process.wait(100) == 0
        with pytikv.deadline(100):
            found = db.snapshot().batch_get([b"own", b"key"])
        assert found in ({}, {b"own": b"1", b"key": b"1"})


def wait_until_sent(pid: int) -> None:
    """Wait until a process sleeps and uses no more CPU time, which means that it waits for a response."""
    deadline = time.monotonic() + 100
    seen = -1
    while time.monotonic() < deadline:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        used = int(fields[11]) + int(fields[12])
        if fields[0] == "S" and used == seen:
            return
        seen = used
        threading.Event().wait(0.1)
    raise AssertionError("the process never waits")


WRONG_CLOCK = """
import json, sys, time
url, ahead_s = map(json.loads, sys.argv[1:])
real = time.time
time.time = lambda: real() + ahead_s
time.time_ns = lambda: int(time.time() * 1e9)
import pytikv
with pytikv.TransactionClient.connect(url) as db:
    two_pc = {"async_commit": False, "one_pc": False}
    pipelined = {"pipelined": True, "isolation": "SI"}
    for options in ({}, {"one_pc": False}, two_pc, {"pessimistic": True}, {"causal": True}, pipelined):
        with db.begin(**options) as txn:
            txn.put(b"k", repr(options).encode())
        assert txn.outcome is pytikv.Outcome.APPLIED
        assert db.snapshot().get(b"k") == repr(options).encode()
    waiting = db.begin(pessimistic=True)
    try:
        waiting.lock_keys([b"held"], wait=0.2)
    except pytikv.LockTimeout:
        print("kept out", flush=True)
    waiting.rollback()
    print(db.gc(600, timeout=10).target < db.current_timestamp(), flush=True)
"""


@pytest.mark.long
@pytest.mark.parametrize("ahead_s", [3600, -3600])
def test_a_clock_that_is_wrong_by_an_hour(start_child: Callable[..., Child], ahead_s: int) -> None:
    with Serving() as server, pytikv.TransactionClient.connect(server.url) as db:
        holder = db.begin(pessimistic=True)
        holder.put(b"held", b"1")
        child = start_child(WRONG_CLOCK, server.url, ahead_s)
        assert child.line() == "kept out"
        assert child.line() == "True"
        assert child.process.wait(100) == 0
        holder.commit()
        assert db.snapshot().get(b"held") == b"1"
