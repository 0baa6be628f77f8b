"""The fixtures that the tests in this folder use."""

from tests.support.table_fixtures import db, server_url

__all__ = ["db", "server_url"]
