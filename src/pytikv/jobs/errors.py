"""The errors of jobs."""

from pytikv.errors import TikvError


class JobCancelled(TikvError):
    """Another process has cancelled or restarted the job, or has restored or truncated its table."""

    _quotes_values = False


class WorkerFailed(TikvError):
    """A worker has died or does not respond, or its error cannot be pickled. If `retryable` is true, call again."""

    retryable = True


class JobTakenOver(JobCancelled):
    """Another process has ended the job, so this call has no result. The same call may be made again."""

    code = JobCancelled.code


class JobFinished(Exception):
    """Another caller has finished the job. This is internal: `Job.run` catches it."""
