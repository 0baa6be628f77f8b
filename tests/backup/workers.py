"""Worker processes with small parts, one of which can be made to die."""

import itertools
import multiprocessing
import os
import signal
from concurrent.futures import ProcessPoolExecutor

from pytikv.backup.format import parts
from pytikv.jobs import turns


def prepare(fuse=None):
    """Make parts small. The one worker that deletes the file `fuse` is killed before it reports its third step."""
    parts.PART_BYTES, parts.BLOCK_PAIRS, parts.STEP_PAIRS = 600, 16, 16
    advance, steps = turns.Turn.advance, itertools.count()

    def advance_or_die(turn, part, units, *results):
        if units and fuse is not None and next(steps) >= 2:
            try:
                os.remove(fuse)
            except FileNotFoundError:
                pass
            else:
                os.kill(os.getpid(), signal.SIGKILL)
        advance(turn, part, units, *results)

    turns.Turn.advance = advance_or_die


def process_pool(fuse=None):
    return ProcessPoolExecutor(2, multiprocessing.get_context("spawn"), prepare, (fuse,))
