"""The queues agree with a plain list of tickets, in which each waits for all earlier ones that it excludes."""

from __future__ import annotations

import itertools
import random

import pytest

from pytikv.client.txn.retries.turns import queues as module
from pytikv.client.txn.retries.turns.needs import Needs, Turn
from pytikv.client.txn.retries.turns.queues import ABANDONED_S, Queues, Ticket

ROWS = [Turn(b"a"), Turn(b"b"), Turn(b"c")]
RANGES = [Turn(b"a", b"c"), Turn(b"b", b"d"), Turn(b"c", b"d"), Turn(b"d", b"e"), Turn(b"c", b"")]
KEYS = [b"a", b"b", b"c", b"d", b"e"]


def meet(one, other):
    if one.end is None or other.end is None:
        return one == other
    return any(all(turn.start <= key and (key < turn.end or not turn.end) for turn in (one, other)) for key in KEYS)


def excludes(one, other):
    pairs = itertools.chain(
        itertools.product(one.needs.alone, other.needs.alone + other.needs.shared),
        itertools.product(one.needs.shared, other.needs.alone),
    )
    return any(itertools.starmap(meet, pairs))


def runs(ticket):
    return ticket.come is None or ticket.come.done()


def random_ticket(rng, turns):
    chosen = rng.sample(turns, rng.randint(1, 3))
    alone = rng.randint(0, len(chosen))
    return Ticket(Needs(tuple(chosen[:alone]), tuple(chosen[alone:])))


def play(seed, turns):
    """Let tickets join, leave, be cancelled and be passed. Yield the present ones after each step, oldest first."""
    rng, queues, present = random.Random(seed), Queues(), []
    for now in range(60):
        step = rng.choices(("join", "leave", "cancel", "pass"), (5, 2, 2, 1))[0] if present else "join"
        if step == "join":
            present.append(random_ticket(rng, turns))
            assert queues.join(present[-1], now)
        elif step == "pass":
            queues.pass_stalled(rng.choice(present), now, patience_s=3)
            passed = [ticket for ticket in present if ticket not in queues.tickets]
            assert all(runs(ticket) and ticket.since <= now - 3 for ticket in passed)
            present = [ticket for ticket in present if ticket not in passed]
            # A holder that has lost its turn leaves later, as if it still had it.
            for ticket in passed:
                queues.leave(ticket, now)
        else:
            ticket = rng.choice(present if step == "cancel" else list(filter(runs, present)))
            present.remove(ticket)
            queues.leave(ticket, now)
        assert list(queues.tickets) == present
        yield present

    while present:
        assert runs(present[0]), "the oldest ticket was not woken"
        queues.leave(present.pop(0), 60)
        yield present
    assert not any(map(queues.is_wanted, turns))
    assert queues.queued_rows(KEYS) == []


@pytest.mark.long(after=1)
@pytest.mark.parametrize("turns", [ROWS, RANGES, ROWS + RANGES], ids=["rows", "ranges", "both"])
def test_no_ticket_runs_beside_or_before_an_earlier_one_that_it_excludes(turns):
    for seed in range(40):
        for present in play(seed, turns):
            for earlier, later in itertools.combinations(present, 2):
                assert not (runs(later) and excludes(earlier, later)), seed
            assert all(runs(ticket) == (ticket.since is not None) for ticket in present), seed


@pytest.mark.long(after=1)
@pytest.mark.parametrize("turns", [ROWS, RANGES, ROWS + RANGES], ids=["rows", "ranges", "both"])
def test_no_wake_up_is_lost(turns):
    for seed in range(40):
        for present in play(seed, turns):
            for at, ticket in enumerate(present):
                assert runs(ticket) or not ticket.before.keys().isdisjoint(present[:at]), seed
                # A waiter must be awake to pass a holder that is stuck.
                if ticket.near is not None and (runs(ticket) or any(map(runs, ticket.before))):
                    assert ticket.near.done(), seed


@pytest.mark.long(after=1)
@pytest.mark.parametrize("turns", [ROWS, RANGES], ids=["rows", "ranges"])
def test_without_cancellations_a_ticket_runs_as_soon_as_no_earlier_one_excludes_it(turns):
    for seed in range(40):
        rng, queues, present = random.Random(seed), Queues(), []
        for now in range(50):
            if not present or rng.random() < 0.6:
                present.append(random_ticket(rng, turns))
                queues.join(present[-1], now)
            else:
                ticket = rng.choice(list(filter(runs, present)))
                present.remove(ticket)
                queues.leave(ticket, now)
            for at, ticket in enumerate(present):
                assert runs(ticket) == (not any(excludes(earlier, ticket) for earlier in present[:at])), seed


def test_a_long_queue_has_one_link_for_each_ticket():
    queues, tickets = Queues(), [Ticket(Needs(alone=(ROWS[0], RANGES[0]))) for _ in range(300)]
    for ticket in tickets:
        queues.join(ticket, 0)
    for ticket in tickets[1::2]:
        queues.leave(ticket, 0)
    assert sum(len(ticket.before) for ticket in tickets) == 149


@pytest.mark.parametrize(("limit", "end"), [("MAX_TICKETS", None), ("MAX_ROW_QUEUES", None), ("MAX_RANGE_QUEUES", b"")])
def test_full_queues_refuse_a_ticket_until_the_oldest_one_is_abandoned(limit, end, monkeypatch):
    monkeypatch.setattr(module, limit, 3)
    queues, tickets = Queues(), [Ticket(Needs(shared=(Turn(key, end),))) for key in KEYS]
    assert [queues.join(ticket, 0) for ticket in tickets[:4]] == [True, True, True, False]
    assert queues.claim(Ticket(Needs(alone=(Turn(b"0", b"1"),)), [b"0"]), 0) is None
    assert list(queues.tickets) == tickets[:3]
    assert queues.join(tickets[4], ABANDONED_S)
    assert list(queues.tickets) == [*tickets[1:3], tickets[4]]
