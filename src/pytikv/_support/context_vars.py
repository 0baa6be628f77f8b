"""Resets context variables in coroutines, which may be abandoned."""

from contextvars import Token
from typing import Any

from pytikv._support.interrupts import pass_interrupt


def reset_variable(token: Token[Any]) -> bool:
    """Give a variable the value that it had before `token`, and return True.

    Return False in another context than the token's, where there is nothing to reset. An abandoned coroutine is closed
    there, by the collector or with its client.
    """
    try:
        token.var.reset(token)
    except ValueError:
        pass_interrupt()
        return False
    return True
