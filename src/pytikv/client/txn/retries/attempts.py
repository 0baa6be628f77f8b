"""The retry rules that `run` and `attempts` share. No I/O.

An attempt is retried if its error is `retryable`, the error's outcome is NOT_APPLIED and the transaction did not
commit. A commit whose response was lost is never retried. The waits are random, up to a limit that doubles from
`BASE_S` to `CAP_S`, so that conflicting transactions do not meet again. A crowd of serializable transactions needs
longer waits, because the locks of each attempt hold up all the others. So a commit that gave way to another one gets a
second limit, which starts at several times the length of its attempt and doubles up to `CROWD_CAP_S`.

If the caller gives a number of attempts, that is the limit. Otherwise new attempts start until the time of one call is
over. No limit interrupts a running attempt, and none starts after the ambient deadline. The last error is raised; its
text says how many attempts there were. If the deadline passes during an attempt, the error names whatever request was
under way. So the conflicts of the earlier attempts are put in front of its text.

The `with` block of an `attempts` loop commits at its end. If that commit fails, the block can only suppress the error,
and Python continues after the block. This is right if the loop's next iteration follows, and wrong if a `return` or
`break` follows: the program would continue as if the commit had succeeded. So `falls_through` inspects the caller's
byte code. Unless the next iteration follows directly, the error is raised, with a note. Code that cannot be read
(another Python, a block entered through an ExitStack) is treated like a `return`.

An error of the block's body is suppressed whatever follows, because pessimistic transactions rely on this retry. If the
program then leaves the loop, the lost transaction is logged. A strict client treats the error like a commit's.
"""

from __future__ import annotations

import dataclasses
import dis
import logging
import math
import sys
import weakref
from collections.abc import Callable, Collection, Iterable
from inspect import CO_VARKEYWORDS, signature
from types import CodeType, FrameType, MethodType
from typing import Final, TypeVar, cast

from pytikv.calls.current import Timed, current_deadline, end_of_call
from pytikv.errors import (
    DeadlineExceeded,
    InvalidArgument,
    Outcome,
    ReadConflict,
    TikvError,
    TransactionError,
    WriteConflict,
    WrongType,
)
from pytikv.observe.telemetry import gave_up
from pytikv.rt.interface import Runtime
from pytikv.settings.strictness import Hazard, report

F = TypeVar("F", bound=Callable[..., object])

logger: Final = logging.getLogger("pytikv")

NOT_GIVEN: Final = cast("None", ...)
"""The default of `attempts` in `run`. It means None, but a None in the call may be meant for a field."""
BASE_S: Final = 0.004
CAP_S: Final = 0.5
CROWD_CAP_S: Final = 8.0
_CROWD_ATTEMPTS: Final = 8
_CROWD_START_S: Final = 4.0

_ADVICE: Final = (
    "; to wait for the others instead, read all that the writes depend on with get_for_update, and only then pass "
    "pessimistic=True: with that option, a write after a plain get can lose an update"
)
_READ_ADVICE: Final = (
    "; if many transactions depend on the same rows, pass pessimistic=True and let each begin with get_for_update of "
    "one row, such as their parent: then they wait for each other"
)
_LEFT: Final = (
    "the transaction was not retried, because the loop over `attempts` does not continue directly after the `with` "
    "block: put everything inside the block, or use `run`"
)
_LOST: Final = (
    "a transaction was rolled back and not retried, because the program left the loop over `attempts`: put nothing "
    "after the `with` block, or use `run`. Its error: %s"
)
_UNUSED: Final = "a transaction from `attempts` was not used: the body of the loop must be only `with txn:`"


class TakesFields:
    """A table: its methods with `**keywords` take the names of its fields."""

    def _field_names(self) -> Collection[str]:
        raise NotImplementedError


def shows_none(run: F) -> F:
    """Let `help` and `inspect` show the default NOT_GIVEN as None."""
    declared = signature(run)
    shown = [one.replace(default=None) if one.default is NOT_GIVEN else one for one in declared.parameters.values()]
    vars(run)["__signature__"] = declared.replace(parameters=shown)
    return run


def refuse_fields_as_options(fn: object, options: Iterable[str], **named: object) -> None:
    """Raise WrongType if a keyword of `run` may be meant for a table's method, as in `run(jobs.update, 1, attempts=3)`.

    `run` would take it as its own option, and the call would change nothing. None in `named` is the default, so it
    counts only for `update`, which is of no use in `run` otherwise.
    """
    if not isinstance(fn, MethodType) or not isinstance(table := fn.__self__, TakesFields):
        return
    if not fn.__code__.co_flags & CO_VARKEYWORDS:
        return
    given = [name for name, value in named.items() if value is not NOT_GIVEN]
    for name in [*options, *(name for name in given if named[name] is not None or fn.__name__ == "update")]:
        if name in table._field_names():
            raise WrongType(
                f"{name!r} is a field of the table, but run passes no keywords to the function. For the field, call "
                f"table.{fn.__name__}(db, ..., {name}=...). For an option of run, wrap the method in a lambda"
            )


def may_retry(error: BaseException, outcome: Outcome | None) -> bool:
    """Return whether a transaction that ended with `outcome` may be retried after `error`."""
    # An `asyncio.TaskGroup` wraps the errors of its tasks.
    if isinstance(error, BaseExceptionGroup):
        return all(may_retry(one, outcome) for one in cast("BaseExceptionGroup[BaseException]", error).exceptions)
    if not isinstance(error, TikvError) or not error.retryable or error.outcome is not Outcome.NOT_APPLIED:
        return False
    return outcome in (None, Outcome.NOT_APPLIED)


def _crowd_limit_s(last_s: float, attempt_s: float) -> float:
    """Return the limit of the wait after a commit has given way to another. `last_s`: the limit before, or 0."""
    # A crowd that overloads the client or the store makes attempts slow, so their length shows its size. But a
    # transaction may also be slow by itself.
    start_s = min(_CROWD_ATTEMPTS * attempt_s, _CROWD_START_S)
    return min(max(2 * last_s, start_s), CROWD_CAP_S)


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class Attempts:
    """Counts the attempts of one `run` or one loop. Belongs to one task or thread."""

    rt: Runtime
    limit: int | None
    """The number of attempts. None: retry for as long as a call with these `options` may take."""
    options: Timed
    is_pessimistic: bool
    would_locks_help: bool = True
    """False if a pessimistic transaction with the same options would conflict too, or be refused."""
    is_strict: bool = False
    first_lock: list[bytes] | None = None
    """Pessimistic and serializable: the keys that an attempt has locked before it read anything. The next attempt waits
    for them before it takes its read timestamp, or each commit would outdate the reads of all who wait behind it."""
    began: float = 0.0
    attempt_began: float = 0.0
    made: int = 0
    conflicts: tuple[int, float, str] | None = None
    """How many attempts ended with a conflict, and when and how the last of them did."""
    crowd_s: float = 0.0
    """The limit of the waits after commits that gave way to others."""
    read_advice: str = ""
    """What to add to the error if the time runs out after a ReadConflict."""
    wants_more: bool = True
    is_open: bool = False
    alarm: weakref.ref[object] | None = None
    loop: weakref.ref[object] | None = None
    """The iterator of a loop, which Python drops when the program leaves the loop."""
    wait_s: float = 0.0
    """Seconds to wait before the attempt that `begin` allowed."""

    def begin(self) -> bool:
        """Return whether to make another attempt, and count it.

        Raises InvalidArgument if the last attempt was not used.
        """
        if self.is_open:
            raise InvalidArgument(_UNUSED)
        if not self.wants_more:
            return False
        if not self.made:
            self.began = self.attempt_began = self.rt.now()
        self.alarm = None
        self.is_open = True
        self.wants_more = False
        self.made += 1
        return True

    def end(self) -> None:
        """Note that the attempt succeeded."""
        self.is_open = False

    def failed(self, error: BaseException, outcome: Outcome | None) -> bool:
        """Note that the attempt failed. Return whether to retry after `wait_s`; if not, the caller raises the error."""
        self.is_open = False
        if self.conflicts is not None and isinstance(error, DeadlineExceeded):
            self._name_conflicts(error, *self.conflicts)
        if not may_retry(error, outcome):
            return False
        now = self.rt.now()
        until = end_of_call(self.began, self.options) if self.limit is None else current_deadline()
        left_s = math.inf if until is None else until - now
        if self.made == self.limit or left_s < BASE_S:
            self._explain(error, now)
            gave_up(error)
            return False
        if isinstance(error, TransactionError):
            self.conflicts = (1 if self.conflicts is None else self.conflicts[0] + 1), now, str(error)
        if isinstance(error, ReadConflict):
            self.read_advice = _READ_ADVICE
            if error.conflict_start_ts:
                self.crowd_s = _crowd_limit_s(self.crowd_s, now - self.attempt_began)
        longest = min(CAP_S, BASE_S * (1 << min(self.made - 1, 20)))
        # Near the deadline a crowd must still spread out, and not wake up together at half of the time that is left.
        longest = max(longest, min(self.crowd_s, left_s / 2))
        self.wait_s = min(self.rt.rng.uniform(0, longest), left_s / 2)
        self.attempt_began = now + self.wait_s
        self.wants_more = True
        return True

    def _name_conflicts(self, error: BaseException, count: int, until: float, last: str) -> None:
        conflicts = "1 conflict" if count == 1 else f"{count} conflicts"
        text = f"the time ran out after {conflicts} in {until - self.began:.3g} s. The last: {last}. Then: {error}"
        error.args = (text + self.read_advice, *error.args[1:])

    def _explain(self, error: BaseException, now: float) -> None:
        """Add the number of attempts to the text of the last error."""
        attempts = "1 attempt" if self.made == 1 else f"{self.made} attempts"
        should_lock = isinstance(error, WriteConflict) and self.would_locks_help and not self.is_pessimistic
        advice = _ADVICE if should_lock else ""
        if isinstance(error, ReadConflict):
            advice = _READ_ADVICE
        text = f"{error} (gave up after {attempts} in {now - self.began:.3g} s{advice})"
        error.args = (text, *error.args[1:])

    def body_failed(self, error: BaseException, outcome: Outcome | None, caller: FrameType | None = None) -> bool:
        """Like `failed`, for the body of a block in `caller`. Logs the error if the loop ends without the retry."""
        if not self.failed(error, outcome):
            return False
        if self.is_strict and (caller is None or not resumes_loop(caller.f_code, caller.f_lasti)):
            self._leave(error)
            report(Hazard.SWALLOWED_FAILURE, error, strict=self.is_strict)
        text = str(error)
        loop = None if self.loop is None else self.loop()
        if loop is not None:
            self.alarm = weakref.ref(loop, lambda _: logger.error(_LOST, text))
        return True

    def commit_failed(self, error: BaseException, outcome: Outcome | None, caller: FrameType | None) -> bool:
        """Like `failed`, for a commit at the end of a `with` block in the frame `caller`."""
        if not self.failed(error, outcome):
            return False
        if caller is not None and falls_through(caller.f_code, caller.f_lasti):
            return True
        self._leave(error)
        return False

    def _leave(self, error: BaseException) -> None:
        self.wants_more = False
        error.add_note(_LEFT)
        gave_up(error)


_NO_EFFECT: Final = frozenset({"CACHE", "EXTENDED_ARG", "NOP", "NOT_TAKEN", "END_SEND"})
_JUMPS: Final = frozenset({"JUMP_FORWARD", "JUMP_BACKWARD"})
_NEXT_ITERATION: Final = frozenset({"FOR_ITER", "GET_ANEXT"})
_MAX_STEPS: Final = 64
_MAX_WAITING: Final = 8
_IF_SUPPRESSED: Final = frozenset({"POP_JUMP_FORWARD_IF_TRUE", "POP_JUMP_IF_TRUE"})
_HELD_BY_HANDLER: Final = 3 if sys.version_info < (3, 14) else 4
"""How many values the handler of a `with` block drops after it has suppressed an error."""


def falls_through(code: CodeType, at: int) -> bool:
    """Return whether a loop's next iteration follows directly after the instruction at offset `at` of `code`.

    `at` is the position of a frame that leaves a `with` or `async with` block. Reads the byte code of CPython 3.11 and
    later, and returns False for instructions it does not know.
    """
    steps = list(dis.get_instructions(code))
    index_of = {step.offset: index for index, step in enumerate(steps)}
    at = _start_of_instruction(code, at)
    if at not in index_of:
        return False
    here = index_of[at]
    # At the end of an `async with`, the frame is at a SEND; the code continues at the target of that.
    here = index_of[steps[here].argval] if steps[here].opname == "SEND" else here + 1
    return _leads_to_iteration(steps, here, pops=1)


def resumes_loop(code: CodeType, at: int) -> bool:
    """Like `falls_through`, for a frame whose block is suppressing the error of its body."""
    steps = list(dis.get_instructions(code))
    at = _start_of_instruction(code, at)
    rest = [step for step in steps if step.offset >= at and step.opname not in _NO_EFFECT]
    # In an `async with`, the frame is at the SEND of the handler, and the instructions of its wait come first.
    if not rest or rest[0].opname not in ("WITH_EXCEPT_START", "SEND"):
        return False
    jump = next((step for step in rest[:_MAX_WAITING] if step.opname in _IF_SUPPRESSED), None)
    if jump is None:
        return False
    return _leads_to_iteration(steps, [step.offset for step in steps].index(jump.argval), pops=_HELD_BY_HANDLER)


def _start_of_instruction(code: CodeType, at: int) -> int:
    """Python 3.12 leaves a frame that awaits at the cache entry after its SEND."""
    is_cache = 0 < at < len(code.co_code) and code.co_code[at] == dis.opmap["CACHE"]
    return at - 2 if is_cache and code.co_code[at - 2] == dis.opmap["SEND"] else at


def _leads_to_iteration(steps: list[dis.Instruction], here: int, pops: int) -> bool:
    """Follow the code from `steps[here]`. The block drops `pops` values; a further POP_TOP belongs to a `break`."""
    index_of = {step.offset: index for index, step in enumerate(steps)}
    for _ in range(_MAX_STEPS):
        step = steps[here]
        if step.opname in _NEXT_ITERATION:
            return not pops
        if step.opname in ("POP_TOP", "POP_EXCEPT") and pops:
            pops -= step.opname == "POP_TOP"
        elif step.opname in _JUMPS:
            here = index_of[step.argval]
            continue
        elif step.opname not in _NO_EFFECT:
            return False
        here += 1
    return False
