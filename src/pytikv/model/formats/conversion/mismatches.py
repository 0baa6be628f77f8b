"""The errors for a row whose names do not match the fields of its table. The command line rewords them."""

from pytikv.errors import InvalidArgument


class MissingFields(InvalidArgument):
    """The names lack the required field `field`. If it is None, they match no field at all."""

    code = InvalidArgument.code

    def __init__(self, message: str = "", field: str | None = None) -> None:
        super().__init__(message)
        self.field = field


class UnknownMembers(InvalidArgument):
    """A JSON object has members that match no field."""

    code = InvalidArgument.code
