"""The fixtures that the tests in this folder use."""

from tests.support.table_fixtures import (
    driver,
    remote_driver,
    server,
)

__all__ = ["driver", "remote_driver", "server"]
