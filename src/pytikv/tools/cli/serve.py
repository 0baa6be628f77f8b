"""`serve`, `pd-server` and `tikv-server`: run a development server, or one server of a cluster."""

from typing import Annotated, Literal

import typer

from pytikv.tools.cli.options import JsonOption, command

ApiVersion = Literal["1", "1ttl", "2"]
CertOption = Annotated[
    str | None, typer.Option(metavar="FILE", description="Certificate of the server (PEM). Enables TLS.")
]
KeyOption = Annotated[str | None, typer.Option(metavar="FILE", description="Private key of the certificate (PEM).")]
CaOption = Annotated[
    str | None, typer.Option(metavar="FILE", description="CA file (PEM) to verify client certificates.")
]
InsecureOption = Annotated[
    bool, typer.Option("--insecure", description="Admit other machines without a client certificate.")
]
StatusOption = Annotated[
    str | None, typer.Option(metavar="HOST:PORT", description="Address of the status pages. Default: 127.0.0.1:20180.")
]


@command(
    "pytikv serve --api-version 2",
    "pytikv serve /var/lib/tikv-dev --api-version 2 --pd-addr 127.0.0.1:0",
    "pytikv serve --api-version 2 --cert server.pem --key server.key --ca ca.pem",
)
def serve(
    path: Annotated[str | None, typer.Argument(description="Data directory. Default: in memory.")] = None,
    addr: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", description="Address of the store. Default: 127.0.0.1:20160.")
    ] = None,
    pd_addr: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", description="Address of PD. Default: 127.0.0.1:2379.")
    ] = None,
    status_addr: StatusOption = None,
    advertise_host: Annotated[
        str | None, typer.Option(metavar="HOST", description="Host name for clients. Default: the host of the address.")
    ] = None,
    api_version: Annotated[
        ApiVersion | None,
        typer.Option(
            description="1: plain, 1ttl: raw keys with TTL, 2: keyspaces. Default: that of the data in PATH, or 1; "
            "with --keyspace 2."
        ),
    ] = None,
    keyspace: Annotated[
        list[str] | None, typer.Option(metavar="NAME", description="Keyspace to create at start. Can be repeated.")
    ] = None,
    sync: Annotated[
        bool, typer.Option("--sync/--no-sync", description="Sync each write to disk before responding.")
    ] = True,
    region_split_keys: Annotated[
        int, typer.Option(ge=1, description="Split regions with more keys than this.")
    ] = 2_560_000,
    region_split_bytes: Annotated[int, typer.Option(ge=1, description="Split regions with more bytes than this.")] = 256
    << 20,
    cdc_min_ts_interval: Annotated[
        float, typer.Option(metavar="SECONDS", description="Time between resolved timestamps, for ordered watches.")
    ] = 1.0,
    cert: CertOption = None,
    key: KeyOption = None,
    ca: CaOption = None,
    insecure: InsecureOption = False,
) -> None:
    """Run a development server: PD and one TiKV store in one process.

    When it is ready, it prints one line, `ready tikv://HOST:PORT`. SIGINT and SIGTERM stop it. If a default port is in
    use, a free port is chosen. Port 0 always chooses a free port.
    """
    from pytikv.rt.tls import TLS
    from pytikv.server.config import ServeConfig
    from pytikv.server.feed.hub import FeedSettings
    from pytikv.server.serve import main_serve

    config = ServeConfig(
        path=path,
        addr=addr,
        pd_addr=pd_addr,
        status_addr=status_addr,
        advertise_host=advertise_host,
        api_version=api_version,
        tls=TLS(ca=ca, cert=cert, key=key) if (cert or key or ca) else None,
        insecure=insecure,
        sync=sync,
        region_split_keys=region_split_keys,
        region_split_size_bytes=region_split_bytes,
        keyspaces=tuple(keyspace or ()),
        feed=FeedSettings(min_ts_interval_s=cdc_min_ts_interval),
    )
    # Invalid options exit with code 2, and problems of the machine with code 1.
    config.check()
    raise typer.Exit(main_serve(config))


# --- pd server --------------------------------------------------------------------------------------------------------


@command(
    "pytikv pd-server --data-dir /var/lib/pd-dev", "pytikv pd-server --client-urls http://127.0.0.1:0 --config pd.toml"
)
def pd_server(
    name: Annotated[str | None, typer.Option(metavar="NAME", description="Name of this PD. Default: pd.")] = None,
    data_dir: Annotated[
        str | None, typer.Option(metavar="PATH", description="Data directory. Default: default.NAME.")
    ] = None,
    client_urls: Annotated[
        str | None,
        typer.Option(metavar="URLS", description="Addresses to listen on. Default: http://127.0.0.1:2379."),
    ] = None,
    advertise_client_urls: Annotated[
        str | None,
        typer.Option(metavar="URLS", description="Addresses for clients. Default: the client URLs."),
    ] = None,
    peer_urls: Annotated[
        str | None, typer.Option(metavar="URLS", description="Only displayed, since this PD has no peers.")
    ] = None,
    config: Annotated[
        str | None, typer.Option("--config", metavar="FILE", description="TOML file with options of the real PD.")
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


# --- tikv server ------------------------------------------------------------------------------------------------------


@command(
    "pytikv tikv-server --pd 127.0.0.1:2379 --data-dir /var/lib/tikv-dev",
    "pytikv tikv-server --pd 127.0.0.1:2379 --addr 127.0.0.1:0 --config tikv.toml",
)
def tikv_server(
    pd_endpoints: Annotated[
        str | None,
        typer.Option(
            "--pd-endpoints", "--pd", metavar="HOST:PORT,...", description="Address of PD. Default: 127.0.0.1:2379."
        ),
    ] = None,
    addr: Annotated[
        str | None,
        typer.Option(
            "--addr", "-A", metavar="HOST:PORT", description="Address to listen on. Default: 127.0.0.1:20160."
        ),
    ] = None,
    advertise_addr: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", description="Address for clients and other stores. Default: --addr."),
    ] = None,
    status_addr: StatusOption = None,
    advertise_status_addr: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", description="Status address for others. Default: --status-addr.")
    ] = None,
    data_dir: Annotated[
        str | None, typer.Option("--data-dir", "-s", metavar="PATH", description="Data directory. Default: in memory.")
    ] = None,
    config: Annotated[
        str | None,
        typer.Option("--config", "-C", metavar="FILE", description="TOML file with options of the real TiKV."),
    ] = None,
    labels: Annotated[str | None, typer.Option(metavar="KEY=VALUE,...", description="Location labels for PD.")] = None,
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
