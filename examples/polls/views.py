"""Django's views and URLs."""

import functools
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from django.http import Http404, HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_GET, require_POST

from polls import store
from polls.store import Poll, polls
from pytikv import Transaction


def transactional(view: Callable[..., Any]) -> Callable[..., Any]:
    """Run a view in a transaction, and again after a conflict."""

    @functools.wraps(view)
    def run(request: HttpRequest, **arguments: Any) -> Any:
        return store.db.run(lambda txn: view(request, txn, **arguments))

    return run


@require_POST
@transactional
def create(request: HttpRequest, txn: Transaction) -> JsonResponse:
    """Create a poll."""
    poll = polls.insert(txn, Poll(str(request.POST.get("question", ""))))
    return JsonResponse(asdict(poll), status=201)


@require_POST
@transactional
def vote(request: HttpRequest, txn: Transaction, id: int) -> JsonResponse:
    """Count a vote."""
    if (poll := store.vote(txn, id)) is None:
        raise Http404("no such open poll")
    return JsonResponse(asdict(poll))


@require_POST
@transactional
def comment(request: HttpRequest, txn: Transaction, id: int) -> JsonResponse:
    """Add a comment."""
    if (count := store.comment(txn, id, str(request.POST.get("text", "")))) is None:
        raise Http404("no such poll")
    return JsonResponse({"comments": count}, status=201)


@require_GET
def show(request: HttpRequest, id: int) -> JsonResponse:
    """Return a poll. A single read needs no transaction."""
    if (poll := polls.get(store.db, id)) is None:
        raise Http404("no such poll")
    return JsonResponse(asdict(poll))


urlpatterns = [
    path("polls", create),
    path("polls/<int:id>", show),
    path("polls/<int:id>/votes", vote),
    path("polls/<int:id>/comments", comment),
]
