"""Whatever tickets do, those that exclude each other never run together, and each waiter has a reason to wait."""

from __future__ import annotations

import itertools
import random

import pytest

from pytikv.client.txn.retries.turns import queues as module
from pytikv.client.txn.retries.turns.needs import Needs, Turn
from pytikv.client.txn.retries.turns.queues import ABANDONED_S, Queues
from pytikv.client.txn.retries.turns.tickets import Ticket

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
    return any(a == b or (meet(a, b) and (writes_into(one, b) or writes_into(other, a))) for a, b in pairs)


def writes_into(ticket, turn):
    return ticket.needs.written is None or any(map(turn.has, ticket.needs.written))


def runs(ticket):
    return ticket.come is None or ticket.come.done()


def random_ticket(rng, turns):
    chosen = rng.sample(turns, rng.randint(1, 3))
    alone = rng.randint(0, len(chosen))
    written = rng.choice([None, sorted(turn.start for turn in chosen[:alone])])
    return Ticket(Needs(tuple(chosen[:alone]), tuple(chosen[alone:]), written), rng.choice([0, 5]))


def play(seed, turns):
    """Let tickets join, leave, be cancelled, passed and dismissed. Yield the present ones after each step, by rank."""
    rng, queues, present = random.Random(seed), Queues(), []
    steps = {"join": 8, "leave": 2, "cancel": 2, "pass": 1, "hurry": 1, "unused": 0.5}
    for now in range(60):
        step = rng.choices(list(steps), list(steps.values()))[0] if present else "join"
        if step == "join":
            assert queues.join(random_ticket(rng, turns), now)
        elif step == "pass":
            queues.pass_stalled(rng.choice(present), now, patience_s=3)
            assert all(ticket.active_at <= now - 3 for ticket in present if ticket not in queues.tickets)
        elif step == "hurry":
            queues.pass_slower(rng.choice(present), now, left_s=8)
        else:
            ticket = rng.choice(present if step == "cancel" else list(filter(runs, present)))
            present.remove(ticket)
            queues.leave(ticket, now, ticket.needs.alone if step == "unused" else ())
        # A call that has lost its ticket is awake, and leaves later as if it still had it.
        for ticket in [ticket for ticket in present if ticket not in queues.tickets]:
            assert runs(ticket)
            queues.leave(ticket, now)
        present = sorted(queues.tickets, key=lambda ticket: ticket.rank)
        yield present

    while present:
        queues.leave(next(filter(runs, present)), 60)
        present = [ticket for ticket in present if ticket in queues.tickets]
        yield present
    assert not queues.contested(Needs(tuple(turns)))


@pytest.mark.long(after=1)
@pytest.mark.parametrize("turns", [ROWS, RANGES, ROWS + RANGES], ids=["rows", "ranges", "both"])
def test_no_ticket_runs_beside_one_that_it_excludes(turns):
    for seed in range(40):
        for present in play(seed, turns):
            assert not any(itertools.starmap(excludes, itertools.combinations(filter(runs, present), 2))), seed
            assert all(runs(ticket) == ticket.is_running for ticket in present), seed


@pytest.mark.long(after=1)
@pytest.mark.parametrize("turns", [ROWS, RANGES, ROWS + RANGES], ids=["rows", "ranges", "both"])
def test_no_wake_up_is_lost(turns):
    for seed in range(40):
        for present in play(seed, turns):
            holders, waiters = list(filter(runs, present)), list(itertools.filterfalse(runs, present))
            for at, ticket in enumerate(waiters):
                ahead = [one for one in waiters[:at] if one.line in (None, ticket.line)]
                if ticket.line is None:
                    # It must be awake to pass a holder that is stuck.
                    assert ticket.near.done(), seed
                    assert any(excludes(one, ticket) for one in holders + ahead), seed
                else:
                    assert any(excludes(one, ticket) for one in ahead), seed


def test_a_ticket_with_two_busy_turns_does_not_starve():
    queues, wide = Queues(), Ticket(Needs(tuple(ROWS[:2])))
    for row in ROWS[:2] * 3:
        queues.join(Ticket(Needs((row,))), 0)
    queues.join(wide, 0)
    for _ in range(6):
        holder = next(filter(runs, queues.tickets))
        queues.join(Ticket(holder.needs), 0)
        queues.leave(holder, 0)
    assert runs(wide)


def test_a_long_queue_is_served_in_order_and_wakes_only_its_head():
    queues, tickets = Queues(), [Ticket(Needs(alone=(ROWS[0], RANGES[0]))) for _ in range(100)]
    for ticket in tickets:
        queues.join(ticket, 0)
    for at, ticket in enumerate(tickets):
        assert runs(ticket)
        assert not any(later.near.done() for later in tickets[at + 2 :])
        queues.leave(ticket, 0)


@pytest.mark.parametrize(("limit", "end"), [("MAX_TICKETS", None), ("MAX_ROW_QUEUES", None), ("MAX_RANGE_QUEUES", b"")])
def test_full_queues_refuse_a_ticket_until_the_oldest_one_is_abandoned(limit, end, monkeypatch):
    monkeypatch.setattr(module, limit, 3)
    queues, tickets = Queues(), [Ticket(Needs(shared=(Turn(key, end),))) for key in KEYS]
    assert [queues.join(ticket, 0) for ticket in tickets[:4]] == [True, True, True, False]
    queues.claim(Ticket(Needs(alone=(Turn(b"0", None if end is None else b"1"),))), 0)
    assert list(queues.tickets) == tickets[:3]
    assert queues.join(tickets[4], ABANDONED_S)
    assert list(queues.tickets) == [*tickets[1:3], tickets[4]]
