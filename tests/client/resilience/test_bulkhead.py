"""The bulkhead compared with a simple model in virtual time, and tested with real threads."""

import contextlib
import threading
from collections import deque

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.client.resilience.bulkhead import Bulkhead, QueueFull, QueueTimeout
from pytikv.rt.caller import CallerRuntime
from pytikv.testing.sim import World


class Model:
    """A model of the bulkhead, with a first-in, first-out queue."""

    def __init__(self, limit, max_queue):
        self.limit, self.max_queue = limit, max_queue
        self.inside, self.waiting, self.refused = [], deque(), set()

    def enter(self, who):
        if len(self.inside) < self.limit and not self.waiting:
            self.inside.append(who)
        elif len(self.waiting) >= self.max_queue:
            self.refused.add(who)
        else:
            self.waiting.append(who)

    def leave(self, who):
        self.inside.remove(who)
        self.admit_waiting()

    def give_up(self, who):
        self.waiting.remove(who)
        self.refused.add(who)

    def resize(self, limit):
        self.limit = limit
        self.admit_waiting()

    def admit_waiting(self):
        while self.waiting and len(self.inside) < self.limit:
            self.inside.append(self.waiting.popleft())


@pytest.mark.long
@settings(max_examples=50, deadline=None)
@given(
    st.integers(1, 4),
    st.integers(0, 4),
    st.lists(
        st.tuples(st.sampled_from(["enter", "enter", "leave", "cancel", "resize", "pass"]), st.integers(0, 7)),
        max_size=60,
    ),
)
def test_bulkhead_behaves_like_its_model(limit, max_queue, steps):
    world = World(1)
    rt = world.process("p")
    bulkhead = Bulkhead(rt, limit, max_queue=max_queue, max_queue_s=1e6)
    model = Model(limit, max_queue)
    inside, refused, tasks = [], set(), {}

    async def one(who):
        try:
            if not bulkhead.try_enter(who):
                await bulkhead.enter(who, rt.now() + 1e6)
        except QueueFull, rt.Cancelled:
            refused.add(who)
            raise
        inside.append(who)

    async def quietly(who):
        with contextlib.suppress(QueueFull, rt.Cancelled):
            await one(who)

    async def main():
        for number, (what, pick) in enumerate(steps):
            if what == "enter":
                tasks[number] = rt.spawn(quietly(number), name=f"caller {number}")
                model.enter(number)
            elif what == "leave" and model.inside:
                who = model.inside[pick % len(model.inside)]
                inside.remove(who)
                bulkhead.leave(who)
                model.leave(who)
            elif what == "cancel" and model.waiting:
                who = model.waiting[pick % len(model.waiting)]
                tasks[who].cancel()
                model.give_up(who)
            elif what == "resize":
                bulkhead.resize(pick + 1)
                model.resize(pick + 1)
            await rt.sleep(0.001)
            assert sorted(inside) == sorted(model.inside)
            assert refused == model.refused
            assert bulkhead.in_flight == len(model.inside)
            assert bulkhead.queued == len(model.waiting)
        while model.inside:
            who = model.inside[0]
            inside.remove(who)
            bulkhead.leave(who)
            model.leave(who)
            await rt.sleep(0.001)
        assert (bulkhead.in_flight, bulkhead.queued) == (0, 0)

    with world:
        world.run(_in(world, rt, main))


async def _in(world, rt, main):
    """Run `main` in the process of `rt`, and wait for it."""
    done = []

    async def run():
        try:
            await main()
        except BaseException as error:
            done.append(error)
            return
        done.append(None)

    rt.spawn(run(), name="main")
    while not done:
        await world.process("main").sleep(0.01)
    if done[0] is not None:
        raise done[0]


def test_a_wait_ends_at_its_own_time_and_at_the_deadline():
    world = World(1)
    rt = world.process("p")

    async def main():
        bulkhead = Bulkhead(rt, 1, max_queue=10, max_queue_s=0.5)
        assert bulkhead.try_enter("running")
        for deadline_s, expected_s in ((10.0, 0.5), (0.2, 0.2)):
            began = rt.now()
            try:
                await bulkhead.enter("waiting", began + deadline_s)
            except QueueTimeout:
                assert abs(rt.now() - began - expected_s) < 0.001
            else:
                raise AssertionError("there was no place")
        assert bulkhead.queued == 0

    with world:
        world.run(_in(world, rt, main))


def test_patient_requests_wait_until_their_deadline():
    world = World(1)
    rt = world.process("p")

    async def main():
        bulkhead = Bulkhead(rt, 1, max_queue=0, max_queue_s=0.01)
        assert bulkhead.try_enter("running")
        began = rt.now()
        with pytest.raises(QueueFull):
            await bulkhead.enter("waiting", began + 1.0)
        with pytest.raises(QueueTimeout):
            await bulkhead.enter("waiting", began + 1.0, is_patient=True)
        assert abs(rt.now() - began - 1.0) < 0.001
        rt.call_at(rt.now() + 2.0, lambda: bulkhead.leave("running"))
        await bulkhead.enter("waiting", rt.now() + 5.0, is_patient=True)
        assert (bulkhead.in_flight, bulkhead.queued) == (1, 0)

    with world:
        world.run(_in(world, rt, main))


def test_a_slot_for_a_cancelled_waiter_is_passed_on():
    world = World(1)
    rt = world.process("p")

    async def main():
        bulkhead = Bulkhead(rt, 1, max_queue=10, max_queue_s=10.0)
        assert bulkhead.try_enter("running")
        got = []

        async def wait(name):
            await bulkhead.enter(name, rt.now() + 10.0)
            got.append(name)

        first = rt.spawn(wait("first"), name="first")
        rt.spawn(wait("second"), name="second")
        await rt.sleep(0.01)
        bulkhead.leave("running")
        # The waiter is cancelled before it notices that it got the slot.
        first.cancel()
        await rt.sleep(0.01)
        assert got in (["second"], ["first"])
        if got == ["first"]:
            bulkhead.leave("first")
            await rt.sleep(0.01)
        assert bulkhead.in_flight == 1
        assert bulkhead.queued == 0

    with world:
        world.run(_in(world, rt, main))


def test_threads_never_exceed_the_limit_or_lose_a_slot():
    rt = CallerRuntime()
    bulkhead = Bulkhead(rt, 3, max_queue=100, max_queue_s=20.0)
    inside, most, lock = 0, 0, threading.Lock()
    errors = []

    async def once():
        nonlocal inside, most
        holder = object()
        if not bulkhead.try_enter(holder):
            await bulkhead.enter(holder, rt.now() + 20.0)
        with lock:
            inside += 1
            most = max(most, inside)
        # This lets another thread run.
        await rt.sleep(0)
        with lock:
            inside -= 1
        bulkhead.leave(holder)

    def work():
        try:
            for _ in range(300):
                rt.run(once())
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for number in range(40):
        bulkhead.resize(1 + number % 5)
    bulkhead.resize(3)
    for thread in threads:
        thread.join()
    rt.close()
    assert errors == []
    assert most <= 5
    assert (bulkhead.in_flight, bulkhead.queued, bulkhead.limit) == (0, 0, 3)
    assert all(bulkhead.try_enter(holder) for holder in range(3))
    assert not bulkhead.try_enter("one more")


@pytest.mark.parametrize("max_queue", [0, 1])
def test_requests_that_meet_at_the_last_slot_are_not_refused_while_there_is_room(max_queue):
    """Threads that try at the same moment may all fail `try_enter`, and come to `enter` while the slot is free."""
    with World(1) as world:
        rt = world.process("main")
        bulkhead = Bulkhead(rt, 1, max_queue=max_queue, max_queue_s=10)

        async def main():
            await bulkhead.enter("first", rt.now() + 10)
            with pytest.raises(QueueTimeout if max_queue else QueueFull):
                await bulkhead.enter("second", rt.now() + 10)
            assert (bulkhead.in_flight, bulkhead.queued) == (1, 0)

        world.run(main())


def test_a_waiter_whose_slot_is_just_being_released_leaves_room_in_the_queue():
    with World(1) as world:
        rt = world.process("main")
        bulkhead = Bulkhead(rt, 1, max_queue=1, max_queue_s=10)

        async def use(who):
            await bulkhead.enter(who, rt.now() + 10)
            bulkhead.leave(who)

        async def come_during_the_release():
            await rt.sleep(1)
            # Another thread is in `leave`, and has not handed its slot over yet.
            del bulkhead._holders["first"]
            await use("third")

        async def main():
            assert bulkhead.try_enter("first")
            await rt.gather(use("second"), come_during_the_release())

        world.run(main())
