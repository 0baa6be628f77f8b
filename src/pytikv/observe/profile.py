"""Find out how a block of code spends its time: `with pytikv.profile() as report:`, then `print(report)`.

A profile covers the calls made in the block's context: in its thread, in the asyncio tasks started there, and in their
child tasks. `profile(everywhere=True)` covers all calls of the process. Blocks may be nested, each with its own report.
Clients opened before the block are included. Transactions started before the block are not, unless metrics or traces
were already enabled.

`observe.attribution` divides the time; the parts add up to the block's duration. The times of stores come from their
responses, which only transactional requests have. For raw requests, the network gets all of that time.

`client` is the CPU time of this library in the block's thread, and the time when other threads or processes kept that
thread from running. The library's CPU time while requests are running is only known in total. With `everywhere`, CPU
time is not measured and counts as network. The report also has the CPU time of the thread and of the process.

After `KEPT_CALLS` calls, their times are added up to save memory, which has its own part in the report. Calls that are
running then count with the time up to that point. At most `telemetry.MAX_STEPS` steps of a call count; the time of
others is the client's. The report names the first `MAX_TURNS` keys and ranges at which transactions have waited.
"""

import threading
import time
from collections import defaultdict
from contextvars import ContextVar
from typing import Final

from pytikv._support.context_vars import reset_variable
from pytikv.observe import telemetry
from pytikv.observe.attribution import Call, Part, Slot, attribute, move_cpu
from pytikv.observe.few_names import FewNames
from pytikv.observe.report import MethodStats, Report, StoreStats
from pytikv.observe.telemetry import CallRecord, Sink
from pytikv.rt.clock import ambient_clock, monotonic
from pytikv.rt.locks import OuterMutex

KEPT_CALLS: Final = 5_000
MAX_TURNS: Final = 100


class _Cpu:
    """The CPU time of one thread while calls that started in it are running."""

    def __init__(self) -> None:
        self._thread = threading.get_ident()
        self._under_way: set[CallRecord] = set()
        self._from = 0.0
        self._seconds = 0.0

    def begin(self, record: CallRecord) -> None:
        if threading.get_ident() == self._thread:
            if not self._under_way:
                self._from = time.thread_time()
            self._under_way.add(record)

    def end(self, record: CallRecord) -> None:
        if record in self._under_way and threading.get_ident() == self._thread:
            self._under_way.remove(record)
            if not self._under_way:
                self._seconds += time.thread_time() - self._from

    def leave_out(self, seconds: float) -> None:
        """Subtract CPU time that the profile itself used."""
        self._from += seconds

    @property
    def seconds(self) -> float:
        return self._seconds + (time.thread_time() - self._from if self._under_way else 0.0)


class _Collector(Sink):
    """Receives calls and adds up their times."""

    def __init__(self, *, everywhere: bool) -> None:
        self.report = Report()
        self._now = ambient_clock.get()
        self._everywhere = everywhere
        self._lock = OuterMutex()
        self._cpu_before = time.thread_time(), time.process_time()
        self._began = self._from = self._now()
        self._number = 0
        self._cpu = _Cpu()
        self._open: dict[int, tuple[CallRecord, int, int | None]] = {}
        self._done: list[Call] = []
        self.shares: defaultdict[Slot, float] = defaultdict(float)
        self.methods: defaultdict[str, MethodStats] = defaultdict(MethodStats)
        self.stores: defaultdict[str, StoreStats] = defaultdict(StoreStats)
        self._turn_names = FewNames(MAX_TURNS, "other keys and ranges")

    def on_begin(self, record: CallRecord) -> None:
        """Start tracking a call that belongs to the block."""
        if self._everywhere or self in _present.get():
            with self._lock:
                self._number += 1
                around = self._open.get(id(record.parent)) if record.parent is not None else None
                self._open[id(record)] = (record, self._number, around[1] if around else None)
                self._cpu.begin(record)

    def on_end(self, record: CallRecord) -> None:
        """Save the data of a finished call."""
        with self._lock:
            found = self._open.pop(id(record), None)
            if found is None:
                return
            self._done.append(Call.of(*found))
            self._count(record)
            self._cpu.end(record)
            if len(self._done) >= KEPT_CALLS and record.ended is not None:
                began = time.thread_time()
                self._add_up(record.ended)
                self._cpu.leave_out(time.thread_time() - began)
                spent = self._now() - record.ended
                if spent > 0:
                    self.shares[Slot("", Part.PROFILE)] += spent
                    self._from += spent

    def _count(self, record: CallRecord) -> None:
        seconds = (record.ended or record.began) - record.began
        self.methods[record.method].add(seconds, is_failed=record.status != "ok")
        for step in record.steps:
            if step.kind == "rpc" and step.store:
                self.stores[step.store].add(step.ended - step.began, is_failed=step.status != "ok")
            elif step.kind == "phase" and step.name == "check":
                self.report.checks.add(step.ended - step.began, is_failed=step.status != "ok")
        if record.status == "ReadConflict" and record.method.startswith("txn_"):
            self.report.read_conflicts += 1

    def finish(self) -> None:
        """Fill the report with all times, including those of running calls."""
        ended, cpu_s = self._now(), self._cpu.seconds
        with self._lock:
            self._add_up(ended)
        report = self.report
        report.seconds = ended - self._began
        report.thread_cpu_seconds = time.thread_time() - self._cpu_before[0]
        report.process_cpu_seconds = time.process_time() - self._cpu_before[1]
        # With several threads, or in virtual time, CPU time cannot be compared with the duration.
        is_comparable = not self._everywhere and self._now is monotonic
        report.shares = move_cpu(self.shares, cpu_s) if is_comparable else dict(self.shares)
        report.methods = dict(self.methods)
        report.stores = dict(self.stores)

    def _add_up(self, until: float) -> None:
        under_way = [Call.of(*entry) for entry in self._open.values()]
        for slot, seconds in attribute([*self._done, *under_way], self._from, until).items():
            if slot.part is Part.TURN:
                self.shares[slot._replace(name=self._turn_names.label(slot.name))] += seconds
            else:
                self.shares[slot] += seconds
        self._done.clear()
        self._from = until


_present: ContextVar[tuple[_Collector, ...]] = ContextVar("pytikv_profile", default=())


class profile:
    """Measure where a `with` block spends its time. The statement gives a `Report`, filled when the block ends.

    `everywhere`: include all calls of the process, not only those of the block's context. Use each object for one
    block. Costs a few microseconds per call while the block runs.
    """

    __slots__ = ("_collector", "_everywhere", "_token")

    def __init__(self, *, everywhere: bool = False) -> None:
        self._everywhere = everywhere

    def __enter__(self) -> Report:
        self._collector = _Collector(everywhere=self._everywhere)
        self._token = _present.set((*_present.get(), self._collector))
        telemetry.install(self._collector)
        return self._collector.report

    def __exit__(self, *_: object) -> None:
        telemetry.remove(self._collector)
        reset_variable(self._token)
        self._collector.finish()
