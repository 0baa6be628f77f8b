"""Plant random faults in the source, one at a time, and see whether the tests notice. `make mutate` runs this.

Cosmic Ray makes the faults. A first run of the quick tests records which of them execute each line, and each fault gets
only those. All this happens in a copy of the repository in `.cache/mutate`, and the record is kept until the source
or a test changes. Code that only subprocesses or long tests execute counts as untested.

With `--simulation SECONDS`, the faults are planted in queries and in the check of serializable transactions, and only
the simulation of applications looks for them, for so many seconds of CPU each.

A fault that survives needs a test of behaviour, unless it changes none.
"""

import argparse
import collections
import contextlib
import difflib
import functools
import hashlib
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import coverage
from cosmic_ray import ast, mutating, plugins

ROOT = Path(__file__).resolve().parent.parent
WORK = ROOT / ".cache" / "mutate"
COPY = WORK / "repository"
PARTS = ["client/txn", "client/requests", "model", "backup"]
SIMULATED_PARTS = ["model/queries/running", "model/queries/planning", "client/txn/serializable"]
TESTS = [f"tests/{part}" for part in ("client", "calls", "embedded", "model", "backup", "observe", "tools/cli")]
# Faults such as `**` in place of `+` crash at once, and would only raise the score.
OPERATORS = re.compile(
    r"core/(AddNot|NumberReplacer|ExceptionReplacer|ZeroIterationForLoop|Replace(True|False|And|Or|Break|Continue).*"
    r"|ReplaceUnaryOperator_Delete_Not|ReplaceBinaryOperator_(Add_Sub|Sub_Add|Mul_Add|FloorDiv_Mul|Div_Mul)"
    r"|ReplaceComparisonOperator_(Eq_NotEq|NotEq_Eq|Is_IsNot|IsNot_Is|Lt_LtE|LtE_Lt|Gt_GtE|GtE_Gt))"
)
TIME_LIMIT_S = 600


class Fault(NamedTuple):
    path: str
    line: int
    is_in_function: bool
    source: str
    """The whole file with the fault."""


# --- faults -----------------------------------------------------------------------------------------------------------


def draw_fault(rng: random.Random, paths: list[Path]) -> Fault:
    """Return a fault at a random place. Larger files are drawn more often."""
    while True:
        (path,) = rng.choices(paths, [one.stat().st_size for one in paths])
        text = path.read_text()
        if places := list(places_in(text)):
            operator, occurrence, line, is_in_function = rng.choice(places)
            source = mutating.mutate_code(text, operator, occurrence)
            if compiles(source):
                return Fault(str(path.relative_to(COPY)), line, is_in_function, source)


def compiles(source: str) -> bool:
    """Tell whether this is Python. Cosmic Ray also takes the star of `*args` for a multiplication."""
    try:
        compile(source, "fault", "exec")
    except SyntaxError:
        return False
    return True


def places_in(text: str) -> Iterator[tuple[Any, int, int, bool]]:
    """Yield each possible fault of a file: its operator, which occurrence of that it is, and its place."""
    nodes = list(ast.ast_nodes(ast.get_ast(text)))
    for name in sorted(filter(OPERATORS.fullmatch, plugins.operator_names())):
        operator = plugins.get_operator(name)()
        found = [(node, start[0]) for node in nodes for start, _ in operator.mutation_positions(node)]
        for occurrence, (node, line) in enumerate(found):
            if not is_for_type_checkers(node):
                yield operator, occurrence, line, is_in_body_of_function(node)


def is_in_body_of_function(node: Any) -> bool:
    function = node.search_ancestor("funcdef")
    return function is not None and node.start_pos >= function.children[-1].start_pos


def is_for_type_checkers(node: Any) -> bool:
    while block := node.search_ancestor("decorated", "if_stmt"):
        if block.get_code(include_prefix=False).startswith(("@overload", "if TYPE_CHECKING")):
            return True
        node = block
    return False


# --- tests ------------------------------------------------------------------------------------------------------------


def copy_repository() -> None:
    listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(listed, cwd=ROOT, check=True, capture_output=True, text=True).stdout.split("\0")
    shutil.rmtree(COPY, ignore_errors=True)
    for name in names:
        if (ROOT / name).is_file():
            (COPY / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, COPY / name)


def pytest(arguments: list[str], timeout: float | None = None, **variables: str) -> tuple[int, str]:
    return python(["-m", "pytest", "-q", "-rf", "--tb=no", *arguments], timeout, **variables)


def python(arguments: list[str], timeout: float | None = None, **variables: str) -> tuple[int, str]:
    """Run Python in the copy. Return the exit code and the output, or raise TimeoutExpired."""
    # Without TMPDIR, each killed run would leave its files in memory.
    environment = {**os.environ, "PYTHONPATH": str(COPY / "src"), "TMPDIR": tempfile.gettempdir(), **variables}
    command = [sys.executable, *arguments]
    options: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "start_new_session": True}
    with subprocess.Popen(command, cwd=COPY, env=environment, text=True, **options) as process:
        try:
            output = process.communicate(timeout=timeout)[0]
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
    return process.returncode, output


def recorded_coverage(paths: list[Path]) -> tuple[coverage.CoverageData, set[str]]:
    """Return which tests execute each line, and the tests that failed without any fault."""
    inputs = [*paths, *sorted(COPY.glob("tests/**/*.py"))]
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in inputs)).hexdigest()[:16]
    record, log = WORK / f"{digest}.coverage", WORK / f"{digest}.log"
    if not log.exists():
        print("recording which tests execute each line", flush=True)
        measured = [f"--cov=src/pytikv/{part}" for part in PARTS]
        arguments = ["-n", "auto", *measured, "--cov-context=test", "--cov-report=", *TESTS]
        code, output = pytest(arguments, COVERAGE_FILE=str(record))
        if code > 1:
            sys.exit(output)
        log.write_text(output)
    data = coverage.CoverageData(str(record))
    data.read()
    return data, set(re.findall(r"^FAILED (.*?)(?: - .*)?$", log.read_text(), re.MULTILINE))


def tests_of(fault: Fault, data: coverage.CoverageData) -> list[str]:
    """Return the tests that execute the line of a fault, first those of its own package."""
    by_line = data.contexts_by_lineno(str(COPY / fault.path))
    contexts = set(by_line.get(fault.line, ()))
    # A constant or a default is executed at the import, so any user of the module may notice it.
    if not fault.is_in_function:
        contexts = {context for of_line in by_line.values() for context in of_line}
    tests = {context.rpartition("|")[0] for context in contexts} - {""}
    own = fault.path.replace("src/pytikv", "tests")
    return sorted(tests, key=lambda test: (-len(os.path.commonpath([test, own])), test))


@contextlib.contextmanager
def planted(fault: Fault) -> Iterator[None]:
    path = COPY / fault.path
    original = path.read_text()
    path.write_text(fault.source)
    try:
        yield
    finally:
        path.write_text(original)


def verdict_of_tests(data: coverage.CoverageData, failing: set[str], fault: Fault) -> tuple[str, str]:
    """Run the tests of a planted fault. Return what became of the fault, and the test that caught it."""
    tests = [test for test in tests_of(fault, data) if test not in failing]
    if not tests:
        return "untested", ""
    listing = WORK / "tests.txt"
    listing.write_text("\n".join(tests))
    try:
        # Python could take the bytecode of a fault for that of the original, if both have one size and time.
        code, output = pytest(["-x", f"@{listing}"], TIME_LIMIT_S, PYTHONDONTWRITEBYTECODE="1")
    except subprocess.TimeoutExpired:
        # A test that hangs fails at its own time limit, so this may only be a long list of tests.
        return "undecided", f"{len(tests)} tests took more than {TIME_LIMIT_S} s"
    if code == 0:
        return "survived", f"{len(tests)} tests"
    # A fault may already fail the import of a test module.
    fails_import = re.search(r"^\d+ errors? in |while loading conftest", output, re.MULTILINE)
    if code > 1 and not fails_import:
        sys.exit(f"pytest could not run the tests of {fault.path}:{fault.line}:\n{output}")
    return "caught", "".join(re.findall(r"^FAILED (\S+)", output, re.MULTILINE)[:1])


# --- the simulation ---------------------------------------------------------------------------------------------------

SIMULATE = ["-m", "tests.simulate", "--kind", "app", "--start", "0", "--jobs", "1", "--fail-fast", "--json"]


def clean_seeds(cpu_seconds: float) -> int:
    """Return how many seeds pass in some time without a fault. Each fault gets these same seeds."""
    code, output = python([*SIMULATE, "--cpu-seconds", str(cpu_seconds)])
    if code:
        sys.exit(f"the simulation fails without any fault:\n{output}")
    return json.loads(re.findall(r'^\{"seeds".*', output, re.MULTILINE)[0])["seeds"]


def verdict_of_simulation(seeds: int, fault: Fault) -> tuple[str, str]:
    try:
        code, output = python([*SIMULATE, "--seeds", str(seeds)], TIME_LIMIT_S, PYTHONDONTWRITEBYTECODE="1")
    except subprocess.TimeoutExpired:
        return "undecided", f"{seeds} seeds took more than {TIME_LIMIT_S} s"
    if code == 0:
        return "survived", f"{seeds} seeds"
    return "caught", "".join(re.findall(r"^replay: .* --(seed \d+)", output, re.MULTILINE))


def changed_lines(fault: Fault) -> list[str]:
    original = (COPY / fault.path).read_text().splitlines()
    return list(difflib.unified_diff(original, fault.source.splitlines(), n=0, lineterm=""))[3:]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="the same seed and source give the same faults")
    parser.add_argument("--faults", type=int, default=100, help="how many faults to plant")
    parser.add_argument("--only", type=int, nargs="+", help="run only the faults with these numbers")
    parser.add_argument("--simulation", type=float, metavar="SECONDS", help="use the simulation instead of the tests")
    options = parser.parse_args()

    copy_repository()
    parts = SIMULATED_PARTS if options.simulation else PARTS
    paths = sorted(path for part in parts for path in (COPY / "src/pytikv" / part).rglob("*.py"))
    if options.simulation:
        verdict = functools.partial(verdict_of_simulation, clean_seeds(options.simulation))
    else:
        verdict = functools.partial(verdict_of_tests, *recorded_coverage(paths))
    counts: collections.Counter[str] = collections.Counter()
    for number in options.only or range(1, options.faults + 1):
        fault = draw_fault(random.Random(f"{options.seed}/{number}"), paths)
        with planted(fault):
            result, detail = verdict(fault)
        counts[result] += 1
        print(f"{number}. {fault.path}:{fault.line} {result} {detail}", flush=True)
        if result != "caught":
            print(*changed_lines(fault), sep="\n", flush=True)
    print(", ".join(f"{count} {result}" for result, count in counts.most_common()))


if __name__ == "__main__":
    main()
