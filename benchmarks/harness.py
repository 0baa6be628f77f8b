"""Common parts of the benchmarks: the neutral server, worker processes, interleaved rounds, and facts about the
machine.

A comparison consists of rounds. In each round, every contender runs once, in its own process, which lives for the whole
comparison. Ratios are taken within a round, and the median of all rounds counts. Absolute figures depend on the
machine's load, ratios hardly do.

Comparisons over the network run twice. On *all cores*, every request wakes a sleeping core twice, which in a virtual
machine costs more than everything else and hides the differences between clients. On *one core*, client and server
share a core that never sleeps, and the work itself is measured.
"""

import contextlib
import dataclasses
import datetime
import json
import math
import os
import platform
import selectors
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

BENCHMARKS = Path(__file__).resolve().parent
ROOT = BENCHMARKS.parent
WORKERS = BENCHMARKS / "workers"

_START_TIMEOUT = 600.0  # embedded workers first fill their stores
_ROUND_TIMEOUT = 300.0


class Unavailable(Exception):
    """A contender cannot run on this machine. The message says why."""


def go_binary(name: str, module: Path, source: Path) -> Path:
    """Build a Go package or file with the dependencies of `module`. Raises Unavailable if Go is not installed."""
    binary = BENCHMARKS / "bin" / name
    go = shutil.which("go")
    if go is None:
        if binary.exists():
            return binary
        raise Unavailable(f"no Go toolchain to build {name} with")
    command = [go, "build", "-o", str(binary), str(source)]
    built = subprocess.run(command, cwd=module, capture_output=True, text=True, check=False)
    if built.returncode:
        raise Unavailable(f"{name} does not build: {built.stderr.strip()[-500:]}")
    return binary


ALL_CORES = "all cores"
ONE_CORE = "one core"


def placed(command: Sequence[str], arrangement: str) -> list[str]:
    """Return the command, limited to the last core for ONE_CORE."""
    taskset = shutil.which("taskset")
    if arrangement == ALL_CORES or (os.cpu_count() or 1) == 1:
        return list(command)
    if taskset is None:
        raise Unavailable("no taskset to put client and server on one core with")
    return [taskset, "-c", str((os.cpu_count() or 1) - 1), *command]


@dataclasses.dataclass
class Server:
    """A running server."""

    url: str
    _process: subprocess.Popen[str]

    def requests(self) -> dict[str, int]:
        """Return how many requests the neutral server got since the last call, by RPC."""
        assert self._process.stdin is not None
        self._process.stdin.write("requests\n")
        self._process.stdin.flush()
        return dict(json.loads(_line(self._process, 10.0)))


@contextlib.contextmanager
def server(command: Sequence[str], arrangement: str = ALL_CORES) -> Iterator[Server]:
    """Run a server that prints `ready URL`."""
    process = subprocess.Popen(
        placed(command, arrangement), stdout=subprocess.PIPE, stdin=subprocess.PIPE, text=True, cwd=ROOT
    )
    try:
        assert process.stdout is not None
        word, _, url = _line(process, 60.0).strip().partition(" ")
        if word != "ready" or not url:
            raise Unavailable(f"{command[0]} did not become ready")
        yield Server(url, process)
    finally:
        process.terminate()
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        for pipe in (process.stdin, process.stdout):
            if pipe is not None:
                pipe.close()


def neutral_server(
    arrangement: str = ALL_CORES, *, regions: int = 1, txn: bool = False, delay_ms: int = 0
) -> contextlib.AbstractContextManager[Server]:
    """Run the neutral server. `txn` splits its regions for transactional keys, `delay_ms` delays all answers."""
    binary = go_binary("goserver", BENCHMARKS / "goserver", BENCHMARKS / "goserver")
    command = [str(binary), "-regions", str(regions), f"-txn={txn}", f"-delay={delay_ms}ms", "-until-eof"]
    return server(command, arrangement)


def our_server(*, api_version: int = 1) -> contextlib.AbstractContextManager[Server]:
    """Run `pytikv serve` in memory."""
    command = [sys.executable, "-m", "pytikv", "serve", "--api-version", str(api_version)]
    return server([*command, "--pd-addr", "127.0.0.1:0", "--addr", "127.0.0.1:0"])


@contextlib.contextmanager
def scratch() -> Iterator[Path]:
    """Create a directory on disk, and remove it afterwards."""
    base = ROOT / ".cache" / "bench"
    base.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(dir=base))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def peers_python(client: str) -> str:
    """Return the Python of a third-party client's virtual environment, creating it if needed. Raises Unavailable."""
    made = subprocess.run(
        [sys.executable, str(ROOT / "interop" / "peers.py"), client], capture_output=True, text=True, check=False
    )
    if made.returncode:
        raise Unavailable(f"the peers cannot be installed: {made.stderr.strip()[-300:]}")
    return made.stdout.strip()


def _line(process: subprocess.Popen[str], timeout: float) -> str:
    """Read a line from a child process. Raises Unavailable if it ends or does not answer within `timeout`."""
    assert process.stdout is not None
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        if not selector.select(timeout):
            raise Unavailable(f"no answer within {timeout:.0f} s")
    line = process.stdout.readline()
    if not line:
        raise Unavailable(f"ended with code {process.wait(10)}")
    return line


def environment_of(package: Path) -> dict[str, str]:
    """Return the variables with which a process imports the pytikv in a folder, and uses today's default options."""
    # In the versions 0.3 to 0.6, this variable selects those options. Still earlier versions ignore it.
    return {"PYTHONPATH": str(package), "PYTIKV_STRICT": "true"}


class Worker:
    """A contender in a child process. workers/loop.py describes the protocol. `script` is Python or Go.

    `package` is the folder with another version of pytikv.
    """

    def __init__(
        self,
        name: str,
        script: str,
        *arguments: str,
        python: str = sys.executable,
        arrangement: str = ALL_CORES,
        package: Path | None = None,
    ) -> None:
        environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
        if package is not None:
            environment |= environment_of(package)
        self.name = name
        self.errors = (ROOT / ".cache" / "bench-errors").with_suffix(f".{name.replace(' ', '_')}")
        self.errors.parent.mkdir(exist_ok=True)
        source = WORKERS / script
        is_go = source.suffix == ".go"
        program = [str(go_binary(source.stem, BENCHMARKS / "zones_go", source))] if is_go else [python, str(source)]
        with self.errors.open("wb") as errors:
            self._process = subprocess.Popen(
                placed([*program, *arguments], arrangement),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                env=environment,
            )
        try:
            self.about = json.loads(_line(self._process, _START_TIMEOUT))
        except Unavailable as error:
            self.close()
            raise Unavailable(f"{name}: {error}; {self._last_words()}") from None

    def _last_words(self) -> str:
        lines = self.errors.read_text(errors="replace").strip().splitlines()
        return lines[-1][:300] if lines else "it said nothing"

    def run(self, case: str, n: int) -> dict[str, Any]:
        """Run `n` operations of a case."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"case": case, "n": n}) + "\n")
        self._process.stdin.flush()
        answer = json.loads(_line(self._process, _ROUND_TIMEOUT))
        if "error" in answer:
            raise Unavailable(f"{self.name}, {case}: {answer['error']}")
        return dict(answer)

    def close(self) -> None:
        """Stop the child process."""
        assert self._process.stdin is not None
        with contextlib.suppress(OSError):
            self._process.stdin.close()
        try:
            self._process.wait(5)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        if self._process.stdout is not None:
            self._process.stdout.close()


@dataclasses.dataclass
class Entry:
    """A contender in a comparison."""

    label: str
    worker: Worker
    case: str
    probe: int = 100
    """The number of operations in the first trial, which shows how many fit into a round."""
    operations: int = 0
    seconds: list[float] = dataclasses.field(default_factory=list)  # for one operation, by round
    cpu_seconds: list[float] = dataclasses.field(default_factory=list)
    latencies: list[float] = dataclasses.field(default_factory=list)
    """The seconds of each operation of all rounds, if the case reports them."""

    def prepare(self, round_seconds: float) -> None:
        """Find out how many operations take about `round_seconds`. A second call does nothing. Raises Unavailable."""
        if not self.operations:
            self.worker.run(self.case, self.probe)
            probe = self.worker.run(self.case, self.probe)
            wanted = round_seconds / max(probe["seconds"], 1e-6) * self.probe
            self.operations = max(self.probe // 10, 1, int(wanted))

    @property
    def median_us(self) -> float:
        """The median time of an operation, in microseconds."""
        return statistics.median(self.seconds) * 1e6


def interleave(entries: Sequence[Entry], *, rounds: int, round_seconds: float) -> None:
    """Run the rounds. Each entry runs for about `round_seconds` per round, in changing order."""
    for entry in entries:
        entry.prepare(round_seconds)
    for number in range(rounds):
        for i in range(len(entries)):
            entry = entries[(number + i) % len(entries)]
            answer = entry.worker.run(entry.case, entry.operations)
            entry.seconds.append(answer["seconds"] / entry.operations)
            entry.cpu_seconds.append(answer["cpu_seconds"] / entry.operations)
            entry.latencies += answer.get("latencies", ())


def ratios(above: Entry, below: Entry) -> list[float]:
    """Return the time of `above` divided by that of `below`, by round."""
    return [a / b for a, b in zip(above.seconds, below.seconds, strict=True)]


def quartiles(values: Sequence[float]) -> tuple[float, float]:
    """Return the first and third quartiles, or the least and greatest value if there are fewer than four."""
    if len(values) < 4:
        return min(values), max(values)
    low, _, high = statistics.quantiles(values, n=4, method="inclusive")
    return low, high


def p99(values: Sequence[float]) -> float:
    """Return the least value that at most one in a hundred exceeds."""
    return sorted(values)[math.ceil(0.99 * len(values)) - 1]


def machine() -> dict[str, Any]:
    """Return facts about the machine."""
    model = platform.processor()
    with contextlib.suppress(OSError):
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                model = line.partition(":")[2].strip()
                break
    return {
        "cpu": model or platform.machine(),
        "cores": os.cpu_count(),
        "system": f"{platform.system()} {platform.release()}",
        "python": platform.python_version(),
        "date": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
    }


def commit() -> str:
    """Return the measured commit, with `+` if there are uncommitted changes outside benchmarks/results."""

    def git(*arguments: str) -> str:
        done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False)
        return done.stdout.strip()

    dirty = git(
        "status", "--porcelain", "--untracked-files=no", "--", "src", "benchmarks/workers", "benchmarks/goserver"
    )
    return (git("rev-parse", "--short", "HEAD") or "unknown") + ("+" if dirty else "")


def load() -> float:
    """Return the machine's load over the last minute. Above the number of cores, other programs affect the figures."""
    return round(os.getloadavg()[0], 2)


def wait_for_quiet(limit: float, seconds: float) -> None:
    """Wait at most `seconds` until the load is below `limit`."""
    end = time.monotonic() + seconds
    while load() > limit and time.monotonic() < end:
        time.sleep(2)
