"""Counts the cost of another worker's cases: `counted.py WORKER URL CASE=N ...`. WORKER has a function `cases(url)`.

Each case runs three times with N operations: to warm up, between two marks, and with a profiler. The last run prints a
JSON line, `{"case": ..., "calls": ...}`, with the calls of Python and C functions. At a mark, a copy of this process
ends, so that `valgrind` prints the instructions up to that point. Garbage collection is off.
"""

import cProfile
import gc
import importlib
import json
import os
import sys
import warnings


def main() -> None:
    """Run the cases."""
    worker, url, *wanted = sys.argv[1:]
    cases = importlib.import_module(worker).cases(url)
    gc.disable()
    for name, _, number in (each.partition("=") for each in wanted):
        case, n = cases[name], int(number)
        case(n)
        _mark()
        case(n)
        _mark()
        with cProfile.Profile() as profile:
            case(n)
        print(json.dumps({"case": name, "calls": sum(entry.callcount for entry in profile.getstats())}), flush=True)
    os._exit(0)


def _mark() -> None:
    # Python warns about a fork in a process with threads. This child takes no lock.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = os.fork()
    if not child:
        os._exit(0)
    os.waitpid(child, 0)


if __name__ == "__main__":
    main()
