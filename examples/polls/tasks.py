"""Celery's tasks. Celery reads the address of its broker from CELERY_BROKER_URL."""

from celery import Celery

import pytikv
from polls import store
from polls.store import polls

app = Celery("polls")

PASSING = (
    pytikv.CommitUndetermined,
    pytikv.ConnectionFailed,
    pytikv.DeadlineExceeded,
    pytikv.Overloaded,
    pytikv.RegionUnavailable,
)


@app.task(autoretry_for=PASSING, retry_backoff=True, acks_late=True)
def close_poll(id: int) -> None:
    """End the voting. It does no harm if this runs twice."""
    polls.update(store.db, id, is_open=False)
