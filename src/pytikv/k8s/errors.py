"""Errors of the Kubernetes API.

`status` is the HTTP status, and `reason` is the reason that Kubernetes gives, such as ``"AlreadyExists"``. Problems
with the kubeconfig, a missing custom resource definition and a missing secret raise `ConfigError`. A lost connection
raises `ConnectionFailed`.
"""

from collections.abc import Sequence
from typing import Any

from pytikv.errors import ConfigError, ConnectionFailed, DeadlineExceeded, InvalidArgument, Outcome, TikvError


class ApiError(TikvError):
    """The Kubernetes API refused a request. Subclasses name the common reasons."""

    _quotes_values = False

    def __init__(
        self,
        message: str = "",
        *,
        status: int = 0,
        reason: str = "",
        outcome: Outcome | None = None,
        retryable: bool | None = None,
    ) -> None:
        super().__init__(message, outcome=outcome, retryable=retryable)
        self.status = status
        self.reason = reason


class NotFound(ApiError):
    """No object has this name."""


class AlreadyExists(ApiError):
    """An object with this name already exists."""


class Conflict(ApiError):
    """The object was changed in the meantime, or another manager owns a field.

    Read the object again before you retry.
    """

    retryable = True


class Forbidden(ApiError):
    """The user or service account lacks a permission. The message names the verb and the resource."""


class Unauthorized(ApiError, ConfigError):
    """The credentials are wrong or have expired."""


class Invalid(ApiError, InvalidArgument):
    """The object does not match its schema, or breaks a rule of the operator. The message names the fields."""


class Expired(ApiError):
    """The server no longer has the changes since this resource version, or never had the version.

    List the objects again.
    """

    retryable = True


class NotInstalled(ConfigError):
    """The Kubernetes cluster does not have the resource definition of a kind."""

    code = "ConfigError"


_BY_REASON: dict[str, type[ApiError]] = {
    "NotFound": NotFound,
    "AlreadyExists": AlreadyExists,
    "Conflict": Conflict,
    "Forbidden": Forbidden,
    "Unauthorized": Unauthorized,
    "Invalid": Invalid,
    "BadRequest": Invalid,
    "Expired": Expired,
    "Gone": Expired,
}
_BY_STATUS: dict[int, type[ApiError]] = {
    400: Invalid,
    401: Unauthorized,
    403: Forbidden,
    404: NotFound,
    409: Conflict,
    410: Expired,
    422: Invalid,
}


def api_error(answer: dict[str, Any], status: int, where: str, *, is_write: bool = False) -> ApiError:
    """Return the error for a response of kind Status. `where` names the server and the credentials for status 401."""
    reason = str(answer.get("reason") or "")
    message = str(answer.get("message") or "").strip() or f"the Kubernetes API answered with status {status}"
    kind = _BY_REASON.get(reason) or _BY_STATUS.get(status, ApiError)
    if "Too large resource version" in message:
        # The server's data was restored from a backup, so it will not reach the version by waiting.
        return Expired(message, status=status, reason=reason)
    if kind is Unauthorized:
        message = f"{where} does not accept the credentials: they are wrong or have expired"
    is_busy = status in (429, 500, 502, 503, 504)
    outcome = Outcome.UNDETERMINED if is_write and status in (500, 502, 504) else None
    return kind(message, status=status, reason=reason, outcome=outcome, retryable=True if is_busy else None)


def is_temporary(error: TikvError) -> bool:
    """Return whether the API server may recover, as it does after a restart when Kubernetes is upgraded."""
    return isinstance(error, ConnectionFailed | DeadlineExceeded) or (isinstance(error, ApiError) and error.retryable)


def no_cluster(name: str, namespace: str, refusals: Sequence[TikvError]) -> TikvError:
    """Return the error for a cluster that was not found, given the error of the lookup for each operator.

    The cluster is reported as missing only if no lookup was forbidden, because the cluster may be where we cannot look.
    """
    is_missing = any(isinstance(error, NotFound) for error in refusals)
    forbidden = next((error for error in refusals if isinstance(error, Forbidden)), None)
    if forbidden is not None:
        other = f"; the other version of TiDB Operator has no cluster {name!r}" if is_missing else ""
        return Forbidden(f"{forbidden}{other}", status=forbidden.status, reason=forbidden.reason)
    if is_missing:
        return NotFound(f"there is no cluster {name!r} in namespace {namespace!r}", status=404, reason="NotFound")
    return not_installed()


def not_installed() -> ConfigError:
    """Return the error for a Kubernetes cluster without TiDB Operator."""
    return ConfigError(
        "TiDB Operator is not installed in this Kubernetes cluster: install version 1.6, or 2.0 or later"
    )
