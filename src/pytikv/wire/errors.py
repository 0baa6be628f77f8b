"""Errors of a gRPC call, below the errors that users see.

`not_processed` decides whether a client may send a write again. It is True only if the request never left the client,
or if the server proved that it did not act on the request (REFUSED_STREAM, GOAWAY below the stream's id,
UNIMPLEMENTED).
"""

import enum


class Status(enum.IntEnum):
    """gRPC's status codes (grpc, doc/statuscodes.md)."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @classmethod
    def name_of(cls, status: int) -> str:
        """Return the name of a status code, including codes that gRPC does not define."""
        try:
            return cls(status).name
        except ValueError:
            return f"status {status}"


class RpcError(Exception):
    """A call failed with a gRPC `status` and its text `details`.

    `not_processed` is True only if the request never left the client, or if the server proved that it did not process
    the request.
    """

    _quotes_values = False

    def __init__(self, status: int, details: str = "", *, not_processed: bool = False) -> None:
        super().__init__(status, details, not_processed)
        self.status = int(status)
        self.details = details
        self.not_processed = not_processed

    def __str__(self) -> str:
        return f"{Status.name_of(self.status)}: {self.details}" if self.details else Status.name_of(self.status)

    def __reduce__(self) -> tuple[object, ...]:
        # Exception's own way calls the class with `args`, but each subclass has other parameters.
        return (_rebuild, (type(self), self.args), self.__dict__)


class ConnectionLost(RpcError):
    """The connection broke or is unusable (UNAVAILABLE)."""

    def __init__(self, details: str = "", *, not_processed: bool = False) -> None:
        super().__init__(Status.UNAVAILABLE, details, not_processed=not_processed)


class MessageTooLarge(RpcError):
    """The peer sent a message larger than this side accepts (RESOURCE_EXHAUSTED)."""


class ConnectFailed(ConnectionLost):
    """Could not connect; nothing was sent. `reason`: "refused", "timeout", "tls" or "protocol"."""

    def __init__(self, details: str = "", *, reason: str = "refused") -> None:
        super().__init__(details, not_processed=True)
        self.reason = reason


def _rebuild(cls: type[RpcError], args: tuple[object, ...]) -> RpcError:
    return cls.__new__(cls, *args)
