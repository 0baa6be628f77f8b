"""Interrupts jobs, checks and migrations from their progress callbacks."""

import pytest


class Interruption:
    """Ends a check at its nth report, and keeps the last position."""

    def __init__(self, reports):
        self.left, self.position = reports, None

    def __call__(self, progress):
        self.left, self.position = self.left - 1, progress.position
        if not self.left:
            raise InterruptedError


def stop_after(rows, error=InterruptedError):
    def stop(progress):
        if progress.rows >= rows:
            raise error

    return stop


def interrupt(call, db):
    def stop(step, progress):
        if progress.rows:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        call(db, batch=2, on_progress=stop)
