"""`ServerProcess`: a development server in its own process, for tests.

It runs `pytikv serve` on free ports and waits until the server is ready. If the server does not start or stop, the
error contains the end of its log. The server ends with the program that started it, even if that program is killed.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
import threading
from typing import TYPE_CHECKING, Any

import pytikv
from pytikv.rt.guard import Guard
from pytikv.rt.own_command import own_command
from pytikv.testing.wiping import wipe

if TYPE_CHECKING:
    from pytikv import RawClient


_START_SECONDS = 100.0
_STOP_SECONDS = 20.0
_LOG_TAIL_BYTES = 4000


class ServerProcess:
    """`pytikv serve` as a child process. Use it as a context manager.

    Args:
        path: Directory of the data. None: in memory.
        arguments: Further options of `pytikv serve`.
        api_version: 1, "1ttl" or 2. The numbers may be strings too.
    """

    def __init__(self, path: str | None = None, *arguments: str, api_version: int | str = "1") -> None:
        self._path = path
        self._arguments = [*arguments, "--api-version", str(api_version)]
        self._addresses = {"--pd-addr": "127.0.0.1:0", "--addr": "127.0.0.1:0"}
        self._api_version = str(api_version)
        self._process: subprocess.Popen[bytes] | None = None
        self._guard: Guard | None = None
        self._log = tempfile.TemporaryFile("w+b")  # noqa: SIM115  # closed by close()
        self.url = ""

    def __enter__(self) -> ServerProcess:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int:
        """The process id. Raises RuntimeError if the server is not running."""
        return self._running().pid

    @property
    def pd_address(self) -> str:
        """The current or last address of PD as `host:port`."""
        return self.url.removeprefix("tikv://")

    def client(self, **options: Any) -> RawClient:
        """Connect a blocking raw client. By default it uses the server's API version."""
        options.setdefault("api_version", 2 if self._api_version == "2" else 1)
        return pytikv.RawClient.connect(self.url, **options)

    def clear(self) -> None:
        """Delete all data, raw and transactional, and all locks."""
        wipe(self.url, self._api_version)

    # --- the process --------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the process and wait until it is ready. Raises RuntimeError with the end of the log."""
        where = [self._path] if self._path is not None else []
        given = {word.partition("=")[0] for word in self._arguments}
        addresses = [f"{option}={address}" for option, address in self._addresses.items() if option not in given]
        command = [*own_command(), "serve", *where, *addresses, *self._arguments]
        self._guard = self._guard or Guard()
        self._process = self._guard.start(command, subprocess.PIPE, self._log)
        line = self._first_line(self._process)
        if not line.startswith("ready "):
            self.kill()
            tail = self.log_tail()
            self.close()
            raise RuntimeError(f"the server did not start; its first output was {line!r}, its log ends with: {tail}")
        self.url = line.split()[1]
        self._addresses["--pd-addr"] = self.pd_address

    def _first_line(self, process: subprocess.Popen[bytes]) -> str:
        assert process.stdout is not None
        # Windows cannot read a pipe with a timeout. The end of the process ends the read.
        limit = threading.Timer(_START_SECONDS, process.kill)
        limit.start()
        try:
            return process.stdout.readline().decode()
        finally:
            limit.cancel()
            limit.join()

    def stop(self) -> int:
        """Stop the process cleanly, as SIGTERM does, and return its exit code."""
        process = self._running()
        assert self._guard is not None
        self._guard.terminate(process)
        try:
            code = process.wait(_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.kill()
            raise RuntimeError(f"the server did not stop; its log ends with: {self.log_tail()}") from None
        self._forget()
        return code

    def kill(self) -> None:
        """Kill the process with SIGKILL. Data that was not synced is lost."""
        process = self._running()
        process.kill()
        # On Windows, the Python of a virtual environment is a launcher. The pipe stays open until its child has ended.
        process.communicate()
        self._forget()

    def pause(self) -> None:
        """Suspend the process with SIGSTOP. Its connections stay open, but it does not respond.

        Raises RuntimeError on Windows.
        """
        process = self._running()
        assert self._guard is not None
        self._guard.pause(process)

    def resume(self) -> None:
        """Resume a paused process."""
        process = self._running()
        assert self._guard is not None
        self._guard.resume(process)

    def heal(self) -> None:
        """Resume the process if it is paused, and start it again if it has ended."""
        if self._process is not None and self._process.poll() is None:
            self.resume()
            return
        self._forget()
        self.start()

    def restart(self, *, kill: bool = False, pd_address: str | None = None) -> None:
        """Stop the process, with SIGKILL if `kill`, and start it again with its data.

        PD gets its old address or `pd_address`, the store any free port.
        """
        if kill:
            self.kill()
        else:
            self.stop()
        if pd_address is not None:
            self._addresses["--pd-addr"] = pd_address
        self.start()

    def close(self) -> None:
        """Stop the process if it is running. Can be called repeatedly."""
        if self._process is not None:
            # A process that does not stop is killed, which is no error here.
            with contextlib.suppress(RuntimeError):
                self.stop()
        if self._guard is not None:
            self._guard.close()
            self._guard = None
        self._log.close()

    def log_tail(self) -> str:
        """Return the end of the log."""
        size = self._log.seek(0, os.SEEK_END)
        self._log.seek(max(0, size - _LOG_TAIL_BYTES))
        text = self._log.read().decode("utf-8", "replace")
        return text.strip() or "(empty)"

    def _running(self) -> subprocess.Popen[bytes]:
        if self._process is None:
            raise RuntimeError("the server is not running: call start()")
        return self._process

    def _forget(self) -> None:
        process, self._process = self._process, None
        if process is not None and process.stdout is not None:
            process.stdout.close()
