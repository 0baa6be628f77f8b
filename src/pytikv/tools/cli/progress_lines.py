"""Progress without a terminal: a line on standard error every ten seconds, for the logs of jobs and containers."""

import json
import sys
import threading
from typing import Final

from rich.console import Console
from rich.progress import Progress, Task

from pytikv.files.escape import printable

_EVERY_S: Final = 10.0


class ProgressLines(Progress):
    """Stands in for a progress bar. A thread writes the lines, so they also come while the command waits."""

    def __init__(self, console: Console, *, as_json: bool) -> None:
        super().__init__(console=console, disable=True)
        self._as_json = as_json
        self._has_ended = threading.Event()
        self._writer = threading.Thread(target=self._write_lines, name="pytikv-progress", daemon=True)

    def start(self) -> None:
        """Begin to write lines."""
        self._writer.start()

    def stop(self) -> None:
        """Write no more lines."""
        self._has_ended.set()
        self._writer.join()

    def _write_lines(self) -> None:
        while not self._has_ended.wait(_EVERY_S):
            try:
                sys.stderr.writelines(printable(self._line(task)) + "\n" for task in self.tasks)
                sys.stderr.flush()
            except OSError:
                return  # nobody reads the log, and the command can go on without it

    def _line(self, task: Task) -> str:
        detail, seconds = task.fields["detail"], round(task.elapsed or 0)
        percent = round(task.percentage) if task.total else None
        if self._as_json:
            record = {"task": task.description, "detail": detail, "percent": percent, "seconds": seconds}
            return json.dumps({"progress": record})
        parts = [detail, "" if percent is None else f"{percent}%", f"after {seconds:,} s"]
        return f"{task.description}: {', '.join(filter(None, parts))}"
