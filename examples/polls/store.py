"""The client, the table, and the changes that Django, Flask and Celery share."""

import atexit
import os
from dataclasses import dataclass

import pytikv
from pytikv import Transaction
from pytikv.model import Sequence, Table

db = pytikv.TransactionClient.connect(os.environ["PYTIKV_URL"], timeout=5)
atexit.register(db.close)


@dataclass
class Poll:
    """A question that people vote for."""

    question: str
    votes: int = 0
    is_open: bool = True
    id: int | None = None


polls = Table("poll", Poll, key="id", ids=Sequence("poll"))


def vote(txn: Transaction, id: int) -> Poll | None:
    """Count a vote. Return None if there is no such open poll."""
    poll = polls.get(txn, id)
    if poll is None or not poll.is_open:
        return None
    poll.votes += 1
    return polls.put(txn, poll)
