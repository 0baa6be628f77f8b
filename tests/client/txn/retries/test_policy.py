"""Which errors allow a retry, how many attempts there are, and how long the pauses between them take."""

import math

import pytest

import pytikv
from pytikv.calls.outcome import may_retry
from pytikv.client.txn.retries.policy import BASE_S, CAP_S, Policy
from pytikv.errors import Outcome

ENDLESS = Policy(None, math.inf)


@pytest.mark.parametrize(
    ("error", "outcome", "again"),
    [
        (pytikv.WriteConflict("x"), Outcome.NOT_APPLIED, True),
        (pytikv.WriteConflict("x"), None, True),
        (ExceptionGroup("", [ExceptionGroup("", [pytikv.WriteConflict("x")])]), Outcome.NOT_APPLIED, True),
        (ExceptionGroup("", [pytikv.WriteConflict("x"), ValueError()]), Outcome.NOT_APPLIED, False),
        (ExceptionGroup("", [pytikv.WriteConflict("x")]), Outcome.UNDETERMINED, False),
        (pytikv.Deadlock("x"), Outcome.NOT_APPLIED, True),
        (pytikv.ConnectionFailed("x"), Outcome.NOT_APPLIED, True),
        (pytikv.KeyExists("x"), Outcome.NOT_APPLIED, False),
        (pytikv.CommitUndetermined("x"), Outcome.UNDETERMINED, False),
        (pytikv.ConnectionFailed("x", outcome=Outcome.UNDETERMINED), Outcome.UNDETERMINED, False),
        (pytikv.ConnectionFailed("x", outcome=Outcome.UNDETERMINED), Outcome.NOT_APPLIED, False),
        (pytikv.WriteConflict("x"), Outcome.APPLIED, False),
        (pytikv.WriteConflict("x"), Outcome.UNDETERMINED, False),
        (ValueError("x"), Outcome.NOT_APPLIED, False),
        (KeyboardInterrupt(), None, False),
    ],
)
def test_errors_that_allow_a_retry(error: BaseException, outcome: Outcome | None, again: bool) -> None:
    assert may_retry(error, outcome) is again


@pytest.mark.parametrize(
    ("policy", "made", "now", "again"),
    [
        (Policy(2, math.inf), 1, 1e9, True),
        (Policy(2, math.inf), 2, 0.0, False),
        (Policy(2, 10.0), 1, 10.0, False),
        (Policy(None, 10.0), 10**6, 9.99, True),
        (Policy(None, BASE_S), 1, 0.0, True),
        (Policy(None, BASE_S), 1, 0.001, False),
    ],
)
def test_the_number_and_the_time_both_limit_the_attempts(policy, made, now, again):
    assert policy.allows_another(made, now) is again


@pytest.mark.parametrize(("chance", "pauses_ms"), [(1.0, [4, 8, 16, 32, 64, 128, 256, 500, 500]), (0.0, [0] * 9)])
def test_the_range_of_the_pauses_doubles_up_to_its_cap(chance, pauses_ms):
    assert [round(ENDLESS.pause_s(made, 0.0, chance) * 1000) for made in range(1, 10)] == pauses_ms


def test_the_pause_stays_at_its_cap_after_any_number_of_attempts():
    assert ENDLESS.pause_s(10**6, 0.0, 1.0) == CAP_S


def test_the_last_pause_leaves_half_of_the_time_for_its_attempt():
    assert Policy(None, 0.004).pause_s(1, 0.0, 1.0) == 0.002
