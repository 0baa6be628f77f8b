"""Each call of a transaction client ends at its time limit if the server is suspended. The time is simulated."""

import pytikv
from pytikv import AsyncTransactionClient
from tests.support.round_trips import simulate

TIMEOUT_S = 1.0
OTHER_LIMITS_S = {"lock with a wait": TIMEOUT_S + 0.5, "run": 0.5, "unsafe_destroy_range": 0.5, "close": TIMEOUT_S + 5}
"""After its background work, `close` waits up to 5 s for the requests on shared connections."""


async def prepared_calls(db, rt):
    async def begun(**options):
        txn = await db.begin(**options)
        if not options.get("pessimistic"):
            await txn.put(b"k", b"2")
        return txn

    async def within_half_a_second(call):
        with pytikv.deadline(0.5):
            await call

    snapshot = db.snapshot()
    # After this read, the region is known, and later reads take the fast path.
    await snapshot.get(b"other")
    locker, patient, holder = [await begun(pessimistic=True) for _ in range(3)]
    await holder.lock_keys([b"held"])
    return {
        "begin": db.begin(),
        "get": snapshot.get(b"k"),
        "batch_get": snapshot.batch_get([b"k", b"l"]),
        "scan": anext(snapshot.scan()),
        "commit": (await begun()).commit(),
        "commit, 2PC": (await begun(async_commit=False, one_pc=False)).commit(),
        "commit, pipelined": (await begun(pipelined=True, isolation="SI")).commit(),
        "lock": locker.lock_keys([b"l"]),
        "lock with a wait": patient.lock_keys([b"m"], wait=0.5),
        "rollback": holder.rollback(),
        "connect": AsyncTransactionClient._open(rt, "tikv://server:2379", {"api_version": 2, "timeout": TIMEOUT_S}),
        "split": db.split([b"s"]),
        "gc": db.gc(),
        "run": within_half_a_second(db.run(lambda txn: txn.put(b"k", b"3"))),
        "unsafe_destroy_range": within_half_a_second(db.unsafe_destroy_range(b"x", b"y")),
    }


def test_nothing_outlasts_its_time():
    async def work(db, rt):
        async def measure(name, call):
            began = rt.now()
            try:
                await call
            except pytikv.ConnectionFailed, pytikv.DeadlineExceeded:
                failed.add(name)
            overruns_s[name] = rt.now() - began - OTHER_LIMITS_S.get(name, TIMEOUT_S)

        calls = await prepared_calls(db, rt)
        rt.world.pause("server")
        await rt.gather(*map(measure, calls, calls.values()))
        await measure("close", db.close())
        rt.world.resume("server")

    failed, overruns_s = set(), {}
    simulate(work, timeout=TIMEOUT_S)
    assert {name: seconds for name, seconds in overruns_s.items() if seconds > 0.01} == {}
    assert overruns_s.keys() - failed == {"rollback", "close"}
