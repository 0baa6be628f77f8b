"""The errors of jobs."""

from __future__ import annotations

from pytikv.errors import TikvError


class JobCancelled(TikvError):
    """Another program has cancelled the job, or has restarted it. What its finished steps have written stays."""


class WorkerFailed(TikvError):
    """A worker has died or does not respond, or its error cannot be sent. Call again to continue the job."""

    retryable = True


class JobFinished(Exception):
    """Another caller has finished the job. `Job.run` catches this."""
