"""The fixtures that the tests in this folder use."""

from tests.support.table_fixtures import (
    driver,
    remote_driver,
    server,
    tables_of_others_are_unknown,
)

__all__ = ["driver", "remote_driver", "server", "tables_of_others_are_unknown"]
