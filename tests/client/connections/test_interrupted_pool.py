"""An interrupted call never leaks a connection slot, and never returns a closing connection to the pool."""

import contextlib
import itertools
import os

import pytest

from pytikv.client.connections.pool import Lease
from pytikv.rt import caller
from tests.support.interrupts import PACKAGE, Interrupt, TimeLimit

pytestmark = [
    pytest.mark.usefixtures("leftovers_of_interrupts"),
    # An interrupt may come between opening a socket or stream and its first use.
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.breaks_protocol,
    pytest.mark.breaks_connections,
    pytest.mark.own_server("repeats each call hundreds of times, and the store plays no part"),
]

CLIENT = os.path.join(PACKAGE, "client")


@pytest.fixture
def place(new_place, monkeypatch):
    monkeypatch.setattr(caller, "_GRACE_S", 0.01)
    return new_place("served v2")


def pool_of(client):
    return client._core._backend._cluster.connections


def check(client, call, *, within=PACKAGE, prepare=lambda: None):
    """Interrupt `call` at every point. Each time, check that the next call works and that no connection has leaked."""
    call()
    before = pool_of(client).open_connections
    for number in itertools.count():
        prepare()
        with contextlib.suppress(TimeLimit), Interrupt(number, TimeLimit, within=within) as interrupt:
            call()
        prepare()
        call()
        assert pool_of(client).open_connections <= before, interrupt.place
        if not interrupt.has_come:
            return


@pytest.mark.long
def test_while_a_call_takes_or_returns_its_connection(place):
    with place.connect_raw() as kv:
        check(kv, lambda: kv.get(b"k"))


@pytest.mark.long
def test_while_a_call_takes_or_returns_the_timestamp_stream(place):
    with place.connect() as db:
        check(db, db.current_timestamp)


@pytest.mark.long
def test_while_a_call_replaces_its_connections(place):
    def break_connections():
        connector = pool_of(db)._connector
        for state in connector.states():
            for channel in connector.channels_of(state):
                channel.usable = False

    with place.connect() as db:
        check(db, lambda: db.snapshot().get(b"k"), within=CLIENT, prepare=break_connections)


@pytest.mark.long
def test_while_a_call_queues_for_the_only_slot(place):
    async def visit_pd_and_store():
        for address in list(pool._addresses):
            await pool.channel(address, pool.now() + 10)

    with place.connect_raw(max_connections=1) as kv:
        kv.get(b"k")
        pool = pool_of(kv)
        assert len(pool._addresses) == 2
        check(kv, lambda: kv._rt.run(visit_pd_and_store()), within=CLIENT)


def test_an_aborted_connection_is_closed_before_another_thread_can_take_it(place, monkeypatch):
    end, returned = Lease.end, []

    def end_and_note(lease):
        end(lease)
        if lease.channel.usable:
            returned.append(lease.channel)

    def get():
        returned.clear()
        try:
            kv.get(b"k")
        finally:
            assert all(channel.usable for channel in returned)

    monkeypatch.setattr(Lease, "end", end_and_note)
    with place.connect_raw() as kv:
        check(kv, get, within=os.path.join(PACKAGE, "wire"))
