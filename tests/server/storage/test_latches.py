"""Latches exclude other writers of the same keys, and pass on to the next writer in order."""

import contextlib
import itertools
import signal
import threading
from collections.abc import Iterator
from types import FrameType

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.errors import DeadlineExceeded
from pytikv.server.storage.latches import Hold, KeysBusy, Latches
from tests.support.interrupts import Interrupt

KEYS = st.lists(st.sampled_from([b"a", b"b", b"c", b"d"]), min_size=1, max_size=4)


def are_free(latches: Latches) -> bool:
    return not latches._owners and not latches._queues and not latches.given


@pytest.fixture
def latches() -> Iterator[Latches]:
    latches = Latches()
    latches.blocks = False
    yield latches
    assert are_free(latches)


def busy(latches: Latches, keys: list[bytes]) -> Hold:
    with pytest.raises(KeysBusy) as caught:
        latches.take(keys)
    return caught.value.hold


@pytest.mark.long
@given(st.lists(st.tuples(KEYS, st.booleans()), max_size=12), st.randoms())
def test_commands_run_in_the_order_of_their_arrival(commands: list[tuple[list[bytes], bool]], random) -> None:
    """The commands on each key run in order and never overlap. Some commands leave before their turn."""
    latches = Latches()
    latches.blocks = False
    running: dict[int, Hold] = {}
    begun: list[int] = []

    def begin(number: int, hold: Hold) -> None:
        begun.append(number)
        running[number] = hold
        taken = [key for other in running.values() for key in set(other.keys)]
        assert len(taken) == len(set(taken))

    left = set()
    for number, (keys, leaves) in enumerate(commands):
        try:
            begin(number, latches.take(keys))
        except KeysBusy as error:
            hold = error.hold
            hold.on_turn(lambda number=number, hold=hold: begin(number, hold))
            if leaves:
                hold.release()
                left.add(number)
        if running and random.random() < 0.5:
            running.pop(random.choice(list(running))).release()
    while running:
        running.pop(random.choice(list(running))).release()
    assert are_free(latches)
    assert set(begun) | left == set(range(len(commands)))
    for key in (b"a", b"b", b"c", b"d"):
        order = [number for number in begun if key in commands[number][0]]
        assert order == sorted(order)


def test_a_command_gets_the_latches_that_it_waited_for(latches: Latches) -> None:
    first = latches.take([b"a", b"b"])
    second, third = busy(latches, [b"b", b"c"]), busy(latches, [b"b"])
    done: list[str] = []

    def command(name: str, keys: list[bytes]) -> None:
        done.append(name)
        latches.take(keys).release()

    third.on_turn(lambda: third.use(lambda: command("third", [b"b"])))
    first.release()
    assert done == [], "the second is first"
    second.on_turn(lambda: second.use(lambda: command("second", [b"b", b"c"])))
    assert done == ["second", "third"]


def test_latches_are_released_if_the_command_does_not_want_them(latches: Latches) -> None:
    first = latches.take([b"a"])
    hold = busy(latches, [b"a"])
    hold.on_turn(lambda: hold.use(lambda: latches.take([b"b"]).release()))
    first.release()
    first.release()  # no effect
    failing = latches.take([b"a"])
    with pytest.raises(KeyError):
        failing.use(lambda: {}[1])  # type: ignore[index]


def test_a_long_queue_needs_no_deep_stack(latches: Latches) -> None:
    first = latches.take([b"a"])
    turns: list[int] = []
    for number in range(1500):
        hold = busy(latches, [b"a"])
        hold.on_turn(lambda number=number, hold=hold: (turns.append(number), hold.release()))
    first.release()
    assert turns == list(range(1500))


def test_a_failed_follow_up_does_not_stop_the_others(latches: Latches) -> None:
    first = latches.take([b"a", b"b", b"c"])
    turns: list[bytes] = []
    for key in (b"a", b"b", b"c"):
        hold = busy(latches, [key])

        def turn(key: bytes = key, hold: Hold = hold) -> None:
            turns.append(key)
            hold.release()
            if key == b"a":
                raise ValueError("failed")

        hold.on_turn(turn)
    with pytest.raises(ValueError, match="failed"):
        first.release()
    assert turns == [b"a", b"b", b"c"]


def test_threads_wait_for_each_other() -> None:
    latches = Latches()
    total = [0]

    def work(number: int) -> None:
        for i in range(500):
            hold = latches.take([b"%d" % ((number * 7 + i * k) % 10) for k in range(1, 5)])
            hold.release()
            hold = latches.take([b"total"])
            before = total[0]
            total[0] = before + 1
            hold.release()

    threads = [threading.Thread(target=work, args=(number,), daemon=True) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert total == [4000]
    assert are_free(latches)


def test_the_wait_for_a_latch_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pytikv.server.storage.latches._LONGEST_WAIT_S", 0.01)
    latches = Latches()
    first = latches.take([b"a"])
    with pytest.raises(DeadlineExceeded, match=r"did not end within 0\.01 s; nothing was written"):
        latches.take([b"a", b"b"])
    first.release()
    assert are_free(latches)


def test_ctrl_c_ends_the_wait_for_a_latch() -> None:
    latches = Latches()
    first = latches.take([b"a"])

    def interrupt(number: int, frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        with pytest.raises(KeyboardInterrupt):
            latches.take([b"a", b"b"])
    finally:
        signal.signal(signal.SIGALRM, before)
    first.release()
    assert are_free(latches)


def test_a_thread_wakes_others_before_it_waits_for_them() -> None:
    """What follows a command may take latches, too: here a latch that the woken thread has."""
    latches = Latches()
    first, has_b = latches.take([b"a"]), threading.Event()

    def take_both() -> None:
        second = latches.take([b"b"])
        has_b.set()
        latches.take([b"a"]).release()
        second.release()

    def follow_up() -> None:
        first.release()
        latches.take([b"b"]).release()

    other = threading.Thread(target=take_both, daemon=True)
    other.start()
    assert has_b.wait(10)
    while not latches._queues:  # until it waits for "a"
        pass
    this = threading.Thread(target=latches.follow_ups.run, args=([follow_up],), daemon=True)
    this.start()
    for thread in (other, this):
        thread.join(10)
        assert not thread.is_alive()
    assert are_free(latches)


@pytest.mark.parametrize("gives_up", [False, True])
def test_ctrl_c_at_any_point_leaves_no_latch_after_the_next_release(gives_up) -> None:
    for number in itertools.count():
        latches = Latches()
        latches.blocks = False
        holds = [latches.take([b"a", b"b"])]
        with contextlib.suppress(KeyboardInterrupt), Interrupt(number, KeyboardInterrupt, "/latches.py") as interrupt:
            try:
                latches.take([b"a", b"b"])
            except KeysBusy as busy:
                holds.insert(0 if gives_up else 1, busy.hold)
            holds[0].release()
        if "KeysBusy" in interrupt.place:
            # Only the server does not block, and no handler raises exceptions in its threads.
            continue
        for hold in holds:
            hold.release()
        assert are_free(latches), interrupt.place
        if not interrupt.has_come:
            break
