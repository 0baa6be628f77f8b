"""The client, the tables, and the changes that Django, Flask and Celery share."""

import atexit
import os
from dataclasses import dataclass

import pytikv
from pytikv import Transaction
from pytikv.model import Ref, ReferenceViolation, Sequence, Table

db = pytikv.connect(os.environ["PYTIKV_URL"], timeout=5)
atexit.register(db.close)


@dataclass
class Poll:
    """A question that people vote for."""

    question: str
    votes: int = 0
    is_open: bool = True
    id: int = 0


@dataclass
class Comment:
    """A remark on a poll. It is deleted with the poll."""

    poll: int
    text: str
    id: int = 0


polls = Table("poll", Poll, key="id", ids=Sequence("poll"))
comments = Table(
    "comment", Comment, key=("poll", "id"), ids=Sequence("comment"), refs={"poll": Ref(polls, on_delete="cascade")}
)


def vote(txn: Transaction, id: int) -> Poll | None:
    """Count a vote. Return None if there is no such open poll."""
    poll = polls.get(txn, id)
    if poll is None or not poll.is_open:
        return None
    poll.votes += 1
    return polls.put(txn, poll)


def comment(txn: Transaction, id: int, text: str) -> int | None:
    """Add a comment, and return how many the poll has now. Return None if there is no such poll."""
    try:
        comments.insert(txn, Comment(id, text))
    except ReferenceViolation:
        return None
    return comments.select(poll=id).count(txn)
