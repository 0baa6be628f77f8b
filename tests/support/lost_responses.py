"""A server that applies a write, and whose response is then lost with its connection."""

import collections
import contextlib

from pytikv.server.services.raw import RawCommands
from pytikv.server.storage.txn_storage import TxnStorage
from pytikv.testing import FaultProxy
from tests.support.serving import Serving

_RAW_WRITES = ("put", "batch_put", "delete", "batch_delete", "compare_and_swap")


class LossyServer:
    """`to_lose` counts the responses that are still to be lost, by names such as `batch_put` or `KvPrewrite`.

    Only the clients of `url` lose responses. Those of `direct_url` must not write meanwhile.
    """

    def __init__(self):
        self.to_lose = collections.Counter()
        self.proxy = self.url = self.direct_url = None

    def after(self, name):
        if self.to_lose[name]:
            self.to_lose[name] -= 1
            self.proxy.cut()


def _losing(server, method, name=None):
    def apply_and_lose(self, first, *others, **options):
        result = method(self, first, *others, **options)
        server.after(name or first)
        return result

    return apply_and_lose


@contextlib.contextmanager
def lossy_server(monkeypatch, mode="1"):
    """Start a server with an API version. Embedded stores must not commit while it loses a `KvPrewrite`."""
    server = LossyServer()
    for name in _RAW_WRITES:
        monkeypatch.setattr(RawCommands, name, _losing(server, getattr(RawCommands, name), name))
    monkeypatch.setattr(TxnStorage, "execute", _losing(server, TxnStorage.execute))
    with Serving(mode) as serving:
        port = serving.server.port
        with FaultProxy("127.0.0.1", port) as server.proxy:
            server.direct_url = serving.url
            server.url = f"{serving.url}?addresses=127.0.0.1:{port}={server.proxy.address}"
            yield server
