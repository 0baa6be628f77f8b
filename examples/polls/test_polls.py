"""Tests of the views and the task, without a server or a broker."""

import django.test
import pytest

from polls import flask_app, tasks
from polls.store import Poll, comments, polls


@pytest.fixture(params=["django", "flask"])
def web(request):
    return django.test.Client(SERVER_NAME="localhost") if request.param == "django" else flask_app.app.test_client()


def test_a_vote_is_counted(web, db):
    assert web.post("/polls", data={"question": "Tea?"}).status_code == 201
    assert web.post("/polls/1/votes").status_code == 200
    assert polls.get(db, 1) == Poll("Tea?", votes=1, id=1)


def test_a_closed_poll_takes_no_votes(web, db):
    poll = polls.insert(db, Poll("Tea?"))
    tasks.close_poll(poll.id)
    assert web.post(f"/polls/{poll.id}/votes").status_code == 404
    assert web.get(f"/polls/{poll.id}").status_code == 200


def test_no_comment_is_without_its_poll(web, db):
    assert web.post("/polls/1/comments", data={"text": "Green."}).status_code == 404
    poll = polls.insert(db, Poll("Tea?"))
    assert web.post(f"/polls/{poll.id}/comments", data={"text": "Green."}).status_code == 201
    assert comments.select(poll=poll.id).values("text").all(db) == ["Green."]
    polls.delete(db, poll.id)
    assert comments.select().count(db) == 0
