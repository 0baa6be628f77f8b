"""The error of local clusters."""

from pytikv.errors import TikvError


class ClusterError(TikvError):
    """A local cluster did not start, or could not execute a command. The message says what to do."""

    _quotes_values = False
