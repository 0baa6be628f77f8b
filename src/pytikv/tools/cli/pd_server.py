"""`pd-server`: run a PD, with the flags of the real PD."""

from __future__ import annotations

from typing import Annotated

import typer

from pytikv.tools.cli.options import JsonOption, command
from pytikv.tools.cli.serve import CaOption, CertOption, InsecureOption, KeyOption


@command(
    "pytikv pd-server --data-dir /var/lib/pd-dev", "pytikv pd-server --client-urls http://127.0.0.1:0 --config pd.toml"
)
def pd_server(
    name: Annotated[str | None, typer.Option(metavar="NAME", help="Name of this PD. Default: pd.")] = None,
    data_dir: Annotated[str | None, typer.Option(metavar="PATH", help="Data directory. Default: default.NAME.")] = None,
    client_urls: Annotated[
        str | None,
        typer.Option(metavar="URLS", help="Addresses to listen on. Default: http://127.0.0.1:2379."),
    ] = None,
    advertise_client_urls: Annotated[
        str | None,
        typer.Option(metavar="URLS", help="Addresses for clients. Default: the client URLs."),
    ] = None,
    peer_urls: Annotated[
        str | None, typer.Option(metavar="URLS", help="Only displayed, since this PD has no peers.")
    ] = None,
    config: Annotated[
        str | None, typer.Option("--config", metavar="FILE", help="TOML file with options of the real PD.")
    ] = None,
    cacert: CaOption = None,
    cert: CertOption = None,
    key: KeyOption = None,
    insecure: InsecureOption = False,
    as_json: JsonOption = False,
) -> None:
    """Run only a PD, for `pytikv tikv-server` or real TiKV stores.

    When it is ready, it prints one line, `ready http://HOST:PORT`. SIGINT and SIGTERM stop it. `pytikv cluster up`
    starts a PD together with its stores.
    """
    from pytikv.rt.main import log_to_stderr
    from pytikv.server.pd.config import gather_config
    from pytikv.server.pd_process import main_pd

    # Logging starts first, because reading the configuration logs ignored options.
    log_to_stderr()
    flags = {
        "name": name,
        "data-dir": data_dir,
        "client-urls": client_urls,
        "advertise-client-urls": advertise_client_urls,
        "peer-urls": peer_urls,
        "security.cacert-path": cacert,
        "security.cert-path": cert,
        "security.key-path": key,
    }
    given = {option: value for option, value in flags.items() if value is not None}
    gathered = gather_config(config, given, insecure=insecure)
    gathered.check()
    raise typer.Exit(main_pd(gathered, as_json=as_json))
