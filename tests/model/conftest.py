"""The fixtures that the tests in this folder use."""

from tests.support.deployments import migrations
from tests.support.table_fixtures import (
    driver,
    remote_driver,
    server,
)
from tests.support.waivers import waiving_clients

__all__ = ["driver", "migrations", "remote_driver", "server", "waiving_clients"]
