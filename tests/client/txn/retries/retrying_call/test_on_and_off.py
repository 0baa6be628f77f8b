"""A call waits only where it has a real conflict, and no workload is much worse with turns. Time is virtual."""

import pytest

from tests.client.txn.retries.retrying_call.mixes import (
    Request,
    failures,
    generated,
    mean_s,
    play,
    slowest_bystander_s,
    steady,
)
from tests.support.cases import seed_cases
from tests.support.crowds import TRIP_S

ALONE_S = 10 * TRIP_S


def of_kind(results, kind):
    return [result for result in results if result.request.kind == kind]


@pytest.mark.long
def test_generated_workloads():
    more_failures = 0
    for seed in range(24):
        requests = generated(seed)
        on, off = play(requests), play(requests, turns=False)
        # Where calls fail in any case, chance decides whether one more attempt fits in before the time is over.
        assert failures(on) <= failures(off) + bool(failures(off)), seed
        more_failures += failures(on) - failures(off)
        # Under overload, plain retries lower the mean by starving the slow calls, which turns serve by their deadlines.
        factor = 1.6 if failures(on) < failures(off) else 1.5
        assert mean_s(on) <= factor * mean_s(off) + 0.1, seed
        # A report reads what the bystanders write, so they may wait for one run of it.
        reports_s = sum(request.think_s + 2 * ALONE_S for request in requests if request.kind == "report")
        assert slowest_bystander_s(on) <= slowest_bystander_s(off) + 2 * TRIP_S + reports_s, seed
    assert more_failures <= 0


@pytest.mark.long
@pytest.mark.parametrize("seed", seed_cases(8, in_ci=3))
def test_generated_streams(seed):
    on, off = play(steady(seed)), play(steady(seed), turns=False)
    assert failures(on) <= failures(off)
    assert mean_s(on) <= 1.5 * mean_s(off)
    assert slowest_bystander_s(on) <= slowest_bystander_s(off) + 2 * TRIP_S


@pytest.mark.long
def test_a_last_attempt_is_not_dismissed_by_a_short_run_of_unused_turns():
    kinds = ["book", *["book_last"] * 12, *["book"] * 4]
    assert failures(play([Request(kind, at / 500, 0.06, attempts=2) for at, kind in enumerate(kinds)])) == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("think_s", "client", "slow_deadline_s", "quick_deadline_s"),
    [(0.55, 0, 2, 2), (0.9, 1, 5, 5), (0.8, 0, None, 1), (1.5, 0, None, 2)],
)
def test_a_slow_call_commits_among_quick_ones_that_can_wait_for_it(think_s, client, slow_deadline_s, quick_deadline_s):
    quick = [Request("add", at / 4, client=client, deadline_s=quick_deadline_s) for at in range(40)]
    results = play([Request("add", 0.3, think_s, deadline_s=slow_deadline_s), *quick])
    assert failures(results) == 0
    assert results[0].attempts <= 4


@pytest.mark.parametrize("clients", [1, 3, 24])
@pytest.mark.parametrize(("kind", "pessimistic"), [("create", False), ("create", True), ("book_last", False)])
def test_retries_that_no_longer_write_run_side_by_side(kind, pessimistic, clients):
    results = play([Request(kind, 0, 0.3, client=at % clients, pessimistic=pessimistic) for at in range(24)])
    assert failures(results) == 0
    # One after another, they would take 7.2 s.
    assert max(result.seconds for result in results) < (1.1 if clients == 1 else 3.0)


def test_a_crowd_that_takes_the_next_number_is_not_dismissed():
    assert max(result.attempts for result in play([Request("invoice", 0, 0.06)] * 12)) == 2


@pytest.mark.long
def test_a_stream_that_takes_the_next_number_queues_at_its_counter():
    assert failures(play([Request("invoice", at * 0.03, 0.05, attempts=4) for at in range(40)])) == 0


@pytest.mark.long
@pytest.mark.parametrize("clients", [2, 4])
@pytest.mark.parametrize("kind", ["invoice", "append"])
def test_several_clients_take_the_next_number(kind, clients):
    assert failures(play([Request(kind, 0, 0.05, client=at % clients, attempts=5) for at in range(40)])) == 0


@pytest.mark.long
@pytest.mark.parametrize("kind", ["take_first", "take_last"])
def test_a_newcomer_does_not_take_the_head_of_a_queue_from_a_holder(kind):
    results = play([Request("add_jobs"), *(Request(kind, 1 + at * 0.03, 0.05) for at in range(30))])
    assert max(result.attempts for result in results) == 2


@pytest.mark.long
@pytest.mark.parametrize("think_s", [1.3, 2, 2.8])
def test_a_slow_retry_does_not_lock_out_the_quick_writers_of_another_client(think_s):
    quick = [Request("add", at / 4, client=1, deadline_s=1) for at in range(50)]
    assert failures(play([Request("add", 0.1, think_s, attempts=20), *quick])) == 0


@pytest.mark.long
def test_a_row_that_only_one_call_writes_is_not_taken_for_the_counter():
    assert failures(play([Request("bill", at * 0.03, 0.05, client=at % 4, attempts=6) for at in range(60)])) == 0


def test_a_deadline_with_room_for_two_attempts_is_not_spent_in_a_queue():
    assert failures(play([Request("create", 0, 0.3, deadline_s=0.75)] * 6)) == 0


@pytest.mark.long
def test_a_crowd_in_which_every_other_turn_is_unused_is_dismissed_only_once():
    results = play([Request(kind, 0, 0.1) for kind in ("book", "book_last") * 20])
    assert failures(results) == 0
    assert max(result.attempts for result in results) == 3


@pytest.mark.parametrize("clients", [1, 3])
def test_orders_that_only_read_the_tax_recover_from_its_change(clients):
    orders = [Request("order", at / 10, 0.3, client=at % clients, pessimistic=True) for at in range(24)]
    results = play([Request("set_tax", 0.55, pessimistic=True), *orders])
    assert failures(results) == 0
    assert {result.attempts for result in results[7:]} == {1}


@pytest.mark.long
def test_a_crowd_at_one_field_does_not_stop_pessimistic_writers_of_another():
    orders = [Request("order", at / 10, 0.3, pessimistic=True) for at in range(10)]
    results = play([Request("visit", 0, 0.1, pessimistic=True)] * 12 + orders)
    assert {result.attempts for result in of_kind(results, "order")} == {1}
    assert max(result.attempts for result in results) == 2


@pytest.mark.parametrize(("kind", "wide"), [("add", "transfer"), ("book", "report")])
def test_a_call_that_waits_behind_a_crowd_holds_up_nobody_at_its_other_turns(kind, wide):
    # These conflict with each other, so they queue too.
    others = [Request(kind, at_s, 0.1, topic=1, is_bystander=True) for at_s in (0.25, 0.25, 0.25, 1.0, 1.0)]
    results = play([Request(kind, 0, 0.1)] * 20 + [Request(wide, 0.3, 0.15), *others])
    assert failures(results) == 0
    assert of_kind(results, wide)[0].seconds > 1.5
    assert slowest_bystander_s(results) < 0.4


@pytest.mark.long
@pytest.mark.parametrize("client", [0, 1])
@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_retry_that_cannot_win_lets_quick_writers_commit(client, pessimistic):
    quick = [Request("add", at / 2, client=client, pessimistic=pessimistic, deadline_s=2) for at in range(1, 50)]
    assert failures(play([Request("add", 0, 4.5, deadline_s=40), *quick])[1:]) == 0


def test_a_quick_call_does_not_overtake_slower_ones():
    # One slow round trip would make a call look slow, and it would then lose its turn again and again.
    results = play([Request("add", 0, 0.3)] * 4 + [Request("add", 0.4)])
    assert max(result.attempts for result in results) == 2
    assert 0.4 + results[-1].seconds > max(result.seconds for result in results)
