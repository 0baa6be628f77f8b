"""Connect the client of a command."""

from typing import Any

import pytikv
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.short_runs import age_imports


def raw_client(url: str, *, reads: bool = False, **options: Any) -> pytikv.RawClient:
    """Connect a raw client. `reads`: an embedded store must exist already."""
    if reads:
        refuse_missing(url)
    client = pytikv.RawClient
    age_imports()
    return client.connect(url, **options)


def transaction_client(url: str, *, reads: bool = False, **options: Any) -> pytikv.TransactionClient:
    """Connect a transactional client. `reads`: an embedded store must exist already."""
    if reads:
        refuse_missing(url)
    client = pytikv.TransactionClient
    age_imports()
    return client.connect(url, **options)


def admin_client(url: str) -> pytikv.TransactionClient:
    """Connect a transactional client for a command that must also work during an unfinished restore."""
    from pytikv.client.handover import connect_for_admin

    refuse_missing(url)
    return connect_for_admin(pytikv.TransactionClient, url)


def refuse_missing(url: str) -> None:
    """Raise Failure if an embedded store does not exist, so that reading does not create an empty store."""
    from pytikv.settings.url import parse_target

    target = parse_target(url)
    if target.is_missing():
        advice = "check the path; `put` and `import` create a new store"
        raise Failure(f"there is no store at {target.path}", advice=advice, code=USAGE)
