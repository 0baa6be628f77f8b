"""A `pytikv` command that starts at once: each call is a fork of one interpreter that has imported the package.

A shell finds the program that `installed` writes. It passes its arguments, folder, environment and standard streams to
the interpreter, which runs this file as a script, and it ends with the exit code of the fork.
"""

import contextlib
import gc
import importlib
import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

_IMPORTED = ("pytikv.backup", "pytikv.model.migrations", "pytikv.client.txn.client", "pytikv.client.raw.client")
_PROGRAM = """\
import json, os, socket, sys

with socket.socket(socket.AF_UNIX) as server:
    server.connect(os.path.join(os.path.dirname(__file__), "socket"))
    socket.send_fds(server, [b"!"], [0, 1, 2])
    server.sendall(json.dumps([sys.argv[1:], os.getcwd(), dict(os.environ)]).encode())
    server.shutdown(socket.SHUT_WR)
    sys.exit(int(server.recv(16)))
"""


@contextlib.contextmanager
def installed() -> Iterator[Path | None]:
    """Start the interpreter, and return the folder of the program. Return None on a system that cannot fork."""
    if not hasattr(os, "fork"):
        yield None
        return
    # The path of a socket must be short, unlike those of pytest's folders.
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "client.py").write_text(_PROGRAM, "utf-8")
        (folder / "pytikv").write_text(f'#!/bin/sh\nexec "{sys.executable}" -IS "{folder}/client.py" "$@"\n', "utf-8")
        (folder / "pytikv").chmod(0o755)
        # The streams are pipes, as are those that a fork puts in their place.
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([sys.executable, "-P", __file__, folder / "socket"], **pipes) as interpreter:
            try:
                assert interpreter.stdout.readline() == b"ready\n"
                yield folder
            finally:
                interpreter.terminate()


def _wait_for_a_call(address: str) -> socket.socket:
    """Fork for each call. This returns only in the forks, with the connection to the caller."""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address)
        listener.listen()
        print("ready", flush=True)
        while True:
            caller, _ = listener.accept()
            if not os.fork():
                return caller
            caller.close()


def _take_over(caller: socket.socket) -> None:
    """Return in a process that has the caller's surroundings. Its parent waits for it, and reports the exit code."""
    with caller, caller.makefile("rb") as request:
        _, streams, _, _ = socket.recv_fds(caller, 1, 3)
        arguments, folder, environment = json.load(request)
        if command := os.fork():
            _, status = os.waitpid(command, 0)
            caller.sendall(b"%d" % os.waitstatus_to_exitcode(status))
            os._exit(0)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    sys.argv = ["pytikv", *arguments]
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)


if __name__ == "__main__":
    from pytikv.tools.cli import commands, main

    commands.make_app()
    for module in _IMPORTED:
        importlib.import_module(module)
    # A collection in a fork would copy all pages of the imported modules.
    gc.freeze()
    _take_over(_wait_for_a_call(sys.argv[1]))
    main()
