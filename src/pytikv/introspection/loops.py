"""Tells from byte code whether the next iteration of a loop follows directly after a `with` block.

The loop over `attempts` needs to know this before its block suppresses an error. Unknown instructions give False.
"""

from __future__ import annotations

import dis
import sys
from types import CodeType
from typing import Final

Position = tuple[CodeType, int]
"""Some code, and the offset of an instruction in it."""

_NO_EFFECT: Final = frozenset({"CACHE", "EXTENDED_ARG", "NOP", "NOT_TAKEN", "END_SEND"})
_JUMPS: Final = frozenset({"JUMP_FORWARD", "JUMP_BACKWARD"})
_NEXT_ITERATION: Final = frozenset({"FOR_ITER", "GET_ANEXT"})
_MAX_STEPS: Final = 64
_MAX_WAITING: Final = 8
_IF_SUPPRESSED: Final = frozenset({"POP_JUMP_FORWARD_IF_TRUE", "POP_JUMP_IF_TRUE"})
_HELD_BY_HANDLER: Final = 3 if sys.version_info < (3, 14) else 4
"""How many values the handler of a `with` block drops after it has suppressed an error."""


def position_of_block() -> Position:
    """Return where the `with` block is that has called the `__exit__` or `__aexit__` which calls this function."""
    frame = sys._getframe(2)
    return frame.f_code, frame.f_lasti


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
