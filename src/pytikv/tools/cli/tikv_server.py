"""`tikv-server`: run one store of a cluster, with the flags of the real TiKV."""

from __future__ import annotations

from typing import Annotated

import typer

from pytikv.tools.cli.options import JsonOption, command
from pytikv.tools.cli.serve import InsecureOption, StatusOption


@command(
    "pytikv tikv-server --pd 127.0.0.1:2379 --data-dir /var/lib/tikv-dev",
    "pytikv tikv-server --pd 127.0.0.1:2379 --addr 127.0.0.1:0 --config tikv.toml",
)
def tikv_server(
    pd_endpoints: Annotated[
        str | None,
        typer.Option("--pd-endpoints", "--pd", metavar="HOST:PORT,...", help="Address of PD. Default: 127.0.0.1:2379."),
    ] = None,
    addr: Annotated[
        str | None,
        typer.Option("--addr", "-A", metavar="HOST:PORT", help="Address to listen on. Default: 127.0.0.1:20160."),
    ] = None,
    advertise_addr: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="Address for clients and other stores. Default: --addr.")
    ] = None,
    status_addr: StatusOption = None,
    advertise_status_addr: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="Status address for others. Default: --status-addr.")
    ] = None,
    data_dir: Annotated[
        str | None, typer.Option("--data-dir", "-s", metavar="PATH", help="Data directory. Default: in memory.")
    ] = None,
    config: Annotated[
        str | None, typer.Option("--config", "-C", metavar="FILE", help="TOML file with options of the real TiKV.")
    ] = None,
    labels: Annotated[str | None, typer.Option(metavar="KEY=VALUE,...", help="Location labels for PD.")] = None,
    insecure: InsecureOption = False,
    as_json: JsonOption = False,
) -> None:
    """Run one store of a cluster. Its regions are replicated to the other stores.

    When the store is ready, it prints one line, `ready HOST:PORT`. SIGINT and SIGTERM stop it. `pytikv cluster up`
    starts stores together with their PD.
    """
    from pytikv.rt.main import log_to_stderr
    from pytikv.server.store_config import gather_store_config
    from pytikv.server.store_server import main_store_server

    # Logging starts first, because reading the configuration logs ignored options.
    log_to_stderr()
    flags = {
        "pd.endpoints": pd_endpoints,
        "server.addr": addr,
        "server.advertise-addr": advertise_addr,
        "server.status-addr": status_addr,
        "server.advertise-status-addr": advertise_status_addr,
        "storage.data-dir": data_dir,
        "server.labels": labels,
    }
    given = {option: value for option, value in flags.items() if value is not None}
    gathered = gather_store_config(config, given, insecure=insecure)
    gathered.check()
    raise typer.Exit(main_store_server(gathered, as_json=as_json))
