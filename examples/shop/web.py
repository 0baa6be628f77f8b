"""What every request needs: the client, a deadline, a trace id, and an HTTP status for each error of pytikv."""

import logging
from collections.abc import Awaitable, Callable
from typing import Annotated
from uuid import uuid4

from fastapi import Depends, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse

import pytikv
from pytikv import AsyncTransactionClient, Outcome, TikvError
from pytikv.model import CursorError, ReferenceViolation

REQUEST_TIME_S = 5.0

logger = logging.getLogger("shop")


async def client_of(request: Request) -> AsyncTransactionClient:
    """Return the client that the lifespan opened."""
    db: AsyncTransactionClient = request.state.db
    return db


Db = Annotated[AsyncTransactionClient, Depends(client_of)]


async def health() -> None:
    """Answer the probes of Kubernetes. The store is not asked, because a restart would not repair it."""


async def limit_and_trace(request: Request, proceed: Callable[[Request], Awaitable[Response]]) -> Response:
    """Give all calls of a request one deadline, and all its log lines the caller's trace id or a new one."""
    with (
        pytikv.deadline(REQUEST_TIME_S),
        pytikv.context(trace_id=uuid4().hex),
        pytikv.context.from_headers(request.headers),
    ):
        try:
            response = await proceed(request)
        except Exception:
            # uvicorn would log the error as plain text, and without the trace id.
            logger.exception("request failed")
            response = JSONResponse({"detail": "internal error"}, 500)
        logger.info("%s %s", request.method, request.url.path, extra={"status": response.status_code})
        return response


async def invalid_response(request: Request, error: RequestValidationError) -> Response:
    """Name the wrong fields. FastAPI's own response repeats the input, which may be a password, or invalid in JSON."""
    return JSONResponse({"detail": [{key: one[key] for key in ("type", "loc", "msg")} for one in error.errors()]}, 422)


async def error_response(request: Request, error: TikvError) -> Response:
    """Tell the caller whether the request had an effect. The error's text, which names servers, is only logged."""
    headers = None
    if error.outcome is Outcome.UNDETERMINED:
        status, detail = 504, "the request may have taken effect; an order can be repeated with the same id"
    elif error.outcome is Outcome.NOT_APPLIED and error.retryable:
        status, detail, headers = 503, "nothing was changed; try again", {"Retry-After": "1"}
    elif isinstance(error, CursorError):
        status, detail = 400, "the cursor does not belong to this list"
    elif isinstance(error, ReferenceViolation):
        status, detail = 409, f"the {error.parent} does not exist any more"
    else:
        status, detail = 500, "internal error"
    if status >= 500:
        logger.error("request failed: %s", error, exc_info=error if status == 500 else None)
    return JSONResponse({"detail": detail, "outcome": error.outcome.value}, status, headers)
