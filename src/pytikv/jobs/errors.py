"""The errors of jobs."""

from __future__ import annotations

from pytikv.errors import TikvError


class JobCancelled(TikvError):
    """Another program has cancelled or restarted the job, or has restored or emptied its table."""

    _quotes_values = False


class WorkerFailed(TikvError):
    """A worker has died or does not respond, or its error cannot be sent. If `retryable`, call again."""

    retryable = True


class JobFinished(Exception):
    """Another caller has finished the job. `Job.run` catches this."""
