"""The exception of an interrupted call keeps no connection, however long the program stores it."""

import itertools
import os

import pytest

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


@pytest.fixture
def place(new_place, monkeypatch):
    monkeypatch.setattr(caller, "_GRACE_S", 0.01)
    return new_place("served v2")


def check(client, call, prepare=lambda: None, **how):
    """Interrupt `call` at every point, and store the exceptions."""
    call()
    pool, stored = client._core._backend._cluster.connections, []
    before = pool.open_connections
    for number in itertools.count():
        prepare()
        try:
            with Interrupt(number, TimeLimit, **how) as interrupt:
                call()
        except TimeLimit as error:
            stored.append(error)
        prepare()
        call()
        assert pool.open_connections <= before, interrupt.place
        if not interrupt.has_come:
            break
    assert stored


@pytest.mark.long
@pytest.mark.parametrize("is_sent", [False, True], ids=["signal", "thread"])
def test_a_leased_connection(place, is_sent):
    with place.connect_raw() as kv:
        check(kv, lambda: kv.get(b"k"), within=PACKAGE, is_sent=is_sent)


def test_the_connection_of_the_timestamp_stream(place):
    with place.connect() as db:
        check(db, db.current_timestamp, within=os.path.join(PACKAGE, "client"))


@pytest.mark.long
def test_a_connection_that_is_being_opened(place):
    def break_connections():
        for state in connector.addresses.values():
            for channel in connector.channels_of(state):
                channel.usable = False

    with place.connect_raw() as kv:
        connector = kv._core._backend._cluster.connections._connector
        check(kv, lambda: kv.get(b"k"), break_connections, within=os.path.join(PACKAGE, "client", "connections"))
