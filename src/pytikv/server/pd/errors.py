"""The errors of PD.

The gRPC services report a `PdError` in the header of a normal response (`type` is set) or as a failed call (`type` is
None), depending on what a real PD does.
"""


class PdError(Exception):
    """An error of PD. `type` is a value of pdpb.ErrorType. None: the call fails with gRPC status UNKNOWN."""

    def __init__(self, message: str, *, type: int | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.type = type
