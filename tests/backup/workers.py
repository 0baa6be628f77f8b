"""Worker processes with small parts, one of which can be made to die.

As a program, this is a caller that dies: `workers.py OPERATION FROM TO PREFIX PAIRS` is killed after so many pairs.
"""

import itertools
import multiprocessing
import os
import signal
import sys
from concurrent.futures import ProcessPoolExecutor

import pytikv.backup
from pytikv.backup.format import parts
from pytikv.jobs import slices


def prepare(fuse=None):
    """Make parts small. The one worker that deletes the file `fuse` is killed before it reports its third step."""
    parts.PART_BYTES, parts.BLOCK_PAIRS, parts.STEP_PAIRS = 600, 16, 16
    advance, steps = slices.TimeSlice.advance, itertools.count()

    def advance_or_die(time_slice, part, units, *results):
        if units and fuse is not None and next(steps) >= 2:
            try:
                os.remove(fuse)
            except FileNotFoundError:
                pass
            else:
                os.kill(os.getpid(), signal.SIGKILL)
        advance(time_slice, part, units, *results)

    slices.TimeSlice.advance = advance_or_die


def process_pool(fuse=None):
    return ProcessPoolExecutor(2, multiprocessing.get_context("spawn"), prepare, (fuse,))


def call_until_killed(operation, origin, target, prefix, pairs):
    def die(report):
        if report.pairs >= int(pairs):
            os.kill(os.getpid(), signal.SIGKILL)

    prepare()
    getattr(pytikv.backup, operation)(origin, target, prefix=prefix.encode(), jobs=3, on_progress=die)


if __name__ == "__main__":
    call_until_killed(*sys.argv[1:])
