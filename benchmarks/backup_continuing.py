"""What the rest of a backup, a restore and a copy costs after a kill at 90 %, as a share of the part before.

The measure is the client's CPU time, on `pytikv serve`. 11 % would mean that nothing is done again, and that connecting
and planning cost nothing. The second call has another number of threads than the first. A row has 400 bytes and two
indexes. A kill loses the files that are being written, so these are made small enough that there are about 100, where
500 million rows would have 50,000.

    python benchmarks/backup_continuing.py [ROWS [BINARIES]]      with a folder of PD and TiKV, it runs on those
"""

import contextlib
import subprocess
import sys
from typing import Final

import harness
import report
from report import Line
from restore_cpu import save_members

from pytikv.backup import restore
from pytikv.backup.format import parts
from pytikv.client.keyspaces import create_keyspace
from pytikv.cluster import LocalCluster

_GOAL: Final = 15
_FILES: Final = 100
_ROW_BYTES: Final = 500


def _cpu_s(*arguments: object) -> float:
    program = [sys.executable, str(harness.WORKERS / "killed_runs.py"), *map(str, arguments)]
    done = subprocess.run(program, capture_output=True, text=True, check=False)
    if not done.stdout:
        raise harness.Unavailable(done.stderr)
    return float(done.stdout)


def lines(rows: int, binaries: str | None) -> list[Line]:
    """Return one line for each operation."""
    with contextlib.ExitStack() as stack:
        scratch = stack.enter_context(harness.scratch())
        if binaries is None:
            url = stack.enter_context(harness.our_server(api_version=2)).url
        else:
            url = stack.enter_context(LocalCluster(stores=1, api_version=2, binaries=binaries, timeout=120)).url
        source, restored, copied = (f"{url}/{create_keyspace(url, name)[0].name}" for name in ("a", "b", "c"))
        parts.PART_BYTES = file_bytes = min(rows * _ROW_BYTES // _FILES, parts.PART_BYTES)  # type: ignore[misc]  # a constant
        save_members(str(scratch / "rows"), rows)
        size = restore(scratch / "rows", source).bytes
        ends = {"backup": (source, scratch / "new"), "restore": (scratch / "rows", restored), "copy": (source, copied)}
        found = []
        for operation in ends:
            call = (operation, *ends[operation])
            before_s = _cpu_s(*call, 4, file_bytes, 0.9 * size)
            rest_s = _cpu_s(*call, 8, file_bytes)
            name = f"the rest of a {operation} that was killed at 90 %, against the part before"
            detail = f"{rest_s:.2f} s of CPU time against {before_s:.2f}"
            found.append(Line(name, unit="%", value=round(100 * rest_s / before_s, 1), goal=_GOAL, detail=detail))
    return found


if __name__ == "__main__":
    report.show(lines(int(sys.argv[1]) if sys.argv[1:] else 200_000, sys.argv[2] if sys.argv[2:] else None))
