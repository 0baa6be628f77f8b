"""Shows the commands that clients really send, below the sharing of requests, and delays or changes them.

The fixture `sim` runs ready callbacks in order, as asyncio does, so that a test knows which calls meet in one turn.
"""

import collections

import pytest

from pytikv.client.connections import rpcs
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.testing.sim import Link, World
from pytikv.wire.batch_commands import BatchStream
from tests.support.crowds import TRIP_S, Simulation

_REQUESTS = {
    "KvPrewrite": kvrpcpb.PrewriteRequest,
    "KvBatchGet": kvrpcpb.BatchGetRequest,
    "RawBatchGet": kvrpcpb.RawBatchGetRequest,
    "RawBatchPut": kvrpcpb.RawBatchPutRequest,
}


class _InOrder(list):
    """A ready queue that ignores the world's random swaps."""

    def __setitem__(self, index, step):
        pass

    def pop(self):
        return super().pop(0)


@pytest.fixture
def sim():
    with World(1, link=Link(TRIP_S / 2, TRIP_S / 2)) as world:
        world.queue = _InOrder()
        yield Simulation(world)


class Tap:
    """`faults` maps the name of a command to what happens to the next one of that name.

    A number delays the request by so many seconds. A function gets the response, and returns the one to deliver, or
    None to lose it.
    """

    def __init__(self):
        self.sent = []
        self.faults = {}

    def names(self):
        """Count the commands by their name, and forget them."""
        names = collections.Counter(name for name, _ in self.sent)
        self.sent.clear()
        return names

    def requests(self, name):
        return [_REQUESTS[name].FromString(request) for sent, request in self.sent if sent == name]


class _Changed:
    def __init__(self, stream, ident, change):
        self._stream, self._ident, self._change = stream, ident, change
        self._entry = stream.pending[ident]
        self.done, self.set_exception = self._entry[0].done, self._entry[0].set_exception

    def set_result(self, data):
        changed = self._change(data)
        if changed is None:
            self._stream.pending[self._ident] = self._entry
        else:
            self._entry[0].set_result(changed)


@pytest.fixture
def tap(monkeypatch):
    made, send = Tap(), BatchStream._send

    def tapped(stream, parts, idents):
        for at, ident in enumerate(idents):
            command = parts[2 * at : 2 * at + 2]
            name = rpcs.NAME_OF_SLOT[stream.pending[ident][1]]
            made.sent.append((name, command[1]))
            fault = made.faults.pop(name, None)
            if callable(fault):
                stream.pending[ident] = (_Changed(stream, ident, fault), *stream.pending[ident][1:])
            elif fault is not None:
                rt = stream._owner.rt
                rt.call_at(
                    rt.now() + fault, lambda late=(command, [ident]): (send(stream, *late), stream._owner.flush())
                )
                continue
            send(stream, command, [ident])

    monkeypatch.setattr(BatchStream, "_send", tapped)
    return made
