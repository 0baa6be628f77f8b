"""The same service on Flask."""

import functools
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from flask import Flask, abort, request

from polls import store
from polls.store import Poll, polls
from pytikv import Transaction

app = Flask(__name__)


def transactional(view: Callable[..., Any]) -> Callable[..., Any]:
    """Run a view in a transaction, and again after a conflict."""

    @functools.wraps(view)
    def run(**arguments: Any) -> Any:
        return store.db.run(lambda txn: view(txn, **arguments))

    return run


@app.post("/polls")
@transactional
def create(txn: Transaction) -> tuple[dict[str, Any], int]:
    """Create a poll."""
    return asdict(polls.insert(txn, Poll(request.form.get("question", "")))), 201


@app.post("/polls/<int:id>/votes")
@transactional
def vote(txn: Transaction, id: int) -> dict[str, Any]:
    """Count a vote."""
    return asdict(store.vote(txn, id) or abort(404))


@app.post("/polls/<int:id>/comments")
@transactional
def comment(txn: Transaction, id: int) -> tuple[dict[str, Any], int]:
    """Add a comment."""
    return {"comments": store.comment(txn, id, request.form.get("text", "")) or abort(404)}, 201


@app.get("/polls/<int:id>")
def show(id: int) -> dict[str, Any]:
    """Return a poll. A single read needs no transaction."""
    return asdict(polls.get(store.db, id) or abort(404))
