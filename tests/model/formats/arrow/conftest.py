"""The fixtures that the tests in this folder use."""

from tests.support.table_fixtures import server_url

__all__ = ["server_url"]
