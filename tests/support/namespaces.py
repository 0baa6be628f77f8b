"""A network of its own for servers, like that of Docker: private names, and ports that are published on 127.0.0.1.

Run as a program, this module is the first process in the namespaces. It accepts connections on sockets that the test
opened outside, and passes them on to ports inside. Nothing outside the new namespaces is changed.
"""

import contextlib
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

_UNSHARE = ("unshare", "--user", "--map-root-user", "--net", "--mount")
_SET_UP = 'ip link set lo up && mount --bind "$0" /etc/hosts && exec "$@"'


class NoNamespaces(Exception):
    """This machine does not let a test make namespaces."""


class Network:
    """`published` has the port on 127.0.0.1 for each port inside."""

    def __init__(self, pid: int, group: int, published: dict[int, int], stack: contextlib.ExitStack) -> None:
        self._enter = ["nsenter", f"--target={pid}", "--user", "--net", "--mount", "--preserve-credentials"]
        self._group = group
        self._stack = stack
        self.published = published

    def start(self, command: Sequence[str], log: Path) -> None:
        """Start a server inside. It ends with the network."""
        with log.open("wb") as file:
            process = subprocess.Popen([*self._enter, *command], stdout=file, stderr=file, process_group=self._group)
        self._stack.callback(_end, process)


@contextlib.contextmanager
def network(folder: Path, hosts: Sequence[str], ports: Sequence[int]) -> Iterator[Network]:
    """Make a network in which `hosts` are known, and publish `ports`. Raises NoNamespaces."""
    from pytikv.rt.guard import Guard

    (folder / "hosts").write_text(f"127.0.0.1 localhost {' '.join(hosts)}\n")
    with contextlib.ExitStack() as stack:
        guard = stack.enter_context(contextlib.closing(Guard()))
        outside = {port: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for port in ports}
        relay = [sys.executable, "-I", __file__, *(f"{one.fileno()}:{port}" for port, one in outside.items())]
        try:
            first = subprocess.Popen(
                [*_UNSHARE, "sh", "-c", _SET_UP, str(folder / "hosts"), *relay],
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                pass_fds=[one.fileno() for one in outside.values()],
                process_group=guard.group,
                text=True,
            )
        except FileNotFoundError as error:
            raise NoNamespaces(str(error)) from None
        stack.enter_context(first)
        stack.callback(_end, first)
        if (line := first.stdout.readline().strip()) != "ready":
            raise NoNamespaces(line)
        yield Network(first.pid, guard.group, {port: one.getsockname()[1] for port, one in outside.items()}, stack)


def _end(process: subprocess.Popen) -> None:
    process.kill()
    process.wait()


def _publish(outside: socket.socket, port: int) -> None:
    while True:
        client, _ = outside.accept()
        try:
            server = socket.create_connection(("127.0.0.1", port))
        except OSError:
            client.close()
            continue
        for ends in ((client, server), (server, client)):
            threading.Thread(target=_copy, args=ends).start()


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    for word in sys.argv[1:]:
        descriptor, inside = map(int, word.split(":"))
        threading.Thread(target=_publish, args=(socket.socket(fileno=descriptor), inside)).start()
    print("ready", flush=True)
