"""The command as the first process of a container, which gets only the signals that it handles."""

import socket
import subprocess
import sys

import pytest

AS_FIRST_PROCESS = """
import signal, types
import pytikv.tools.cli as cli

signal.signal(signal.SIGTERM, signal.SIG_IGN)
cli.os = types.SimpleNamespace(getpid=lambda: 1)
cli.main()
"""


@pytest.mark.long
def test_sigterm_interrupts_a_command():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        url = f"tikv://127.0.0.1:{silent.getsockname()[1]}?timeout=600"
        command = [sys.executable, "-c", AS_FIRST_PROCESS, "gc", "--url", url]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            try:
                with silent.accept()[0]:
                    process.terminate()
                    _, errors = process.communicate(timeout=60)
            finally:
                process.kill()
    assert (process.returncode, errors.strip()) == (130, "interrupted")
