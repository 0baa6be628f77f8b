"""`python -m pytikv.server pd-server|tikv-server FLAGS`: how a local cluster starts its servers.

These are the servers of `pytikv pd-server` and `pytikv tikv-server`, with the flags that a cluster passes. Without the
libraries of the command line, each process needs 14 MB less.
"""

import argparse
from collections.abc import Mapping
from typing import Final

from pytikv.errors import TikvError
from pytikv.rt.main import log_to_stderr

_FLAGS: Final = {
    "pd-server": {name: name for name in ("name", "data-dir", "client-urls", "advertise-client-urls", "peer-urls")},
    "tikv-server": {
        "pd": "pd.endpoints",
        "addr": "server.addr",
        "advertise-addr": "server.advertise-addr",
        "status-addr": "server.status-addr",
        "data-dir": "storage.data-dir",
    },
}
"""For each server: its flags, and the options of the configuration file that they set."""


def main() -> int:
    """Run a server until SIGINT or SIGTERM, and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m pytikv.server")
    servers = parser.add_subparsers(dest="server", required=True)
    for server, flags in _FLAGS.items():
        command = servers.add_parser(server)
        for flag, option in {"config": "config", **flags}.items():
            command.add_argument(f"--{flag}", dest=option, required=True)
    options = vars(parser.parse_args())
    server, path = options.pop("server"), options.pop("config")
    # Logging starts first, because reading the configuration logs ignored options.
    log_to_stderr()
    try:
        return _run(server, path, options)
    except (TikvError, OSError) as error:
        raise SystemExit(f"pytikv {server}: {error}") from None


def _run(server: str, path: str, options: Mapping[str, object]) -> int:
    # Each process imports only its own server.
    if server == "pd-server":
        from pytikv.server.pd.config import gather_config
        from pytikv.server.pd_process import main_pd

        return main_pd(gather_config(path, options))
    from pytikv.server.store_config import gather_store_config
    from pytikv.server.store_server import main_store_server

    return main_store_server(gather_store_config(path, options))


if __name__ == "__main__":
    raise SystemExit(main())
