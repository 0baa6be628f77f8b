"""The pollers behave alike. The one for Windows runs on every system, with lower limits."""

import contextlib
import socket
import threading

import pytest

from pytikv.rt import readiness
from pytikv.rt.readiness import READ, READABLE, WRITABLE, WRITE, SelectPoller, Waker, new_poller

pytestmark = pytest.mark.windows

PATIENCE_MS = 60_000


@pytest.fixture(params=[new_poller, SelectPoller])
def poller(request, monkeypatch):
    monkeypatch.setattr(readiness, "_SELECT_LIMIT", 3)
    return request.param()


@pytest.fixture
def new_pair():
    with contextlib.ExitStack() as stack:
        yield lambda: [stack.enter_context(end) for end in socket.socketpair()]


def test_a_wait_without_sockets_ends_at_its_timeout(poller):
    assert poller.poll(1) == []


@pytest.mark.parametrize(("count", "ready"), [(1, 0), (3, 2), (7, 0), (7, 3), (7, 6)])
def test_only_the_socket_with_data_is_reported(poller, new_pair, count, ready):
    pairs = [new_pair() for _ in range(count)]
    for near, _ in pairs:
        poller.register(near.fileno(), READ)
    assert poller.poll(0) == []
    pairs[ready][1].send(b"x")
    assert poller.poll(PATIENCE_MS) == [(pairs[ready][0].fileno(), READ)]


def test_a_closed_socket_is_reported_and_hides_no_other(poller, new_pair):
    (closed, _), (writable, _), (silent, _) = new_pair(), new_pair(), new_pair()
    fd = closed.fileno()
    poller.register(fd, READ)
    poller.register(writable.fileno(), WRITE)
    poller.register(silent.fileno(), READ)
    closed.close()
    events = dict(poller.poll(PATIENCE_MS))
    assert events.keys() == {fd, writable.fileno()}
    assert events[fd] & READABLE


def test_a_refused_connect_ends_the_wait(poller):
    with socket.socket() as deaf, socket.socket() as raw:
        deaf.bind(("127.0.0.1", 0))
        raw.setblocking(False)
        raw.connect_ex(deaf.getsockname())
        poller.register(raw.fileno(), WRITE)
        [(_, event)] = poller.poll(PATIENCE_MS)
        assert event & WRITABLE


def test_another_thread_wakes_a_wait_until_the_waker_is_cleared(poller):
    waker = Waker()
    poller.register(waker.fd, READ)
    thread = threading.Thread(target=waker.wake)
    thread.start()
    assert poller.poll(None) == [(waker.fd, READ)]
    thread.join()
    waker.clear()
    assert poller.poll(0) == []
