"""One call of `backup`, `restore` or `copy`, which prints its CPU time and may then be killed.

killed_runs.py OPERATION FROM TO JOBS FILE_BYTES [BYTES]      it dies when it has done so many bytes
"""

import math
import os
import signal
import sys
import time

import pytikv.backup
from pytikv.backup.format import parts


def main(operation: str, origin: str, target: str, jobs: str, file_bytes: str, limit: float = math.inf) -> None:
    """Run the call. Its imports are not counted."""

    def show() -> None:
        print(time.process_time() - began, flush=True)

    def die(report: pytikv.backup.Report) -> None:
        if report.bytes >= float(limit):
            show()
            os.kill(os.getpid(), signal.SIGKILL)

    parts.PART_BYTES = int(file_bytes)  # type: ignore[misc]  # a constant
    # The first connection imports the rest of the client.
    pytikv.backup.unfinished(target if operation == "restore" else origin)
    began = time.process_time()
    getattr(pytikv.backup, operation)(origin, target, kind="txn", jobs=int(jobs), on_progress=die)
    show()


if __name__ == "__main__":
    main(*sys.argv[1:])  # type: ignore[arg-type]  # `limit` is converted
