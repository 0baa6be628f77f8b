"""`serve`: run a development server, PD and one store in one process."""

from __future__ import annotations

from typing import Annotated, Literal

import typer

from pytikv.tools.cli.options import command

ApiVersion = Literal["1", "1ttl", "2"]
CertOption = Annotated[str | None, typer.Option(metavar="FILE", help="Certificate of the server (PEM). Enables TLS.")]
KeyOption = Annotated[str | None, typer.Option(metavar="FILE", help="Private key of the certificate (PEM).")]
CaOption = Annotated[str | None, typer.Option(metavar="FILE", help="CA file (PEM) to verify client certificates.")]
InsecureOption = Annotated[bool, typer.Option("--insecure", help="Allow unencrypted connections from other machines.")]
StatusOption = Annotated[
    str | None, typer.Option(metavar="HOST:PORT", help="Address of the status pages. Default: 127.0.0.1:20180.")
]


@command(
    "pytikv serve --api-version 2",
    "pytikv serve /var/lib/tikv-dev --api-version 2 --pd-addr 127.0.0.1:0",
    "pytikv serve --api-version 2 --cert server.pem --key server.key --ca ca.pem",
)
def serve(
    path: Annotated[str | None, typer.Argument(help="Data directory. Default: in memory.")] = None,
    addr: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="Address of the store. Default: 127.0.0.1:20160.")
    ] = None,
    pd_addr: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="Address of PD. Default: 127.0.0.1:2379.")
    ] = None,
    status_addr: StatusOption = None,
    advertise_host: Annotated[
        str | None, typer.Option(metavar="HOST", help="Host name for clients. Default: the host of the address.")
    ] = None,
    api_version: Annotated[
        ApiVersion | None,
        typer.Option(
            help="1: plain, 1ttl: raw keys with TTL, 2: keyspaces. Default: that of the data in PATH, or 1; with "
            "--keyspace 2."
        ),
    ] = None,
    keyspace: Annotated[
        list[str] | None, typer.Option(metavar="NAME", help="Keyspace to create at start. Can be repeated.")
    ] = None,
    sync: Annotated[bool, typer.Option("--sync/--no-sync", help="Write to the disk before answering.")] = True,
    region_split_keys: Annotated[int, typer.Option(min=1, help="Split regions with more keys.")] = 2_560_000,
    region_split_bytes: Annotated[int, typer.Option(min=1, help="Split regions with more bytes.")] = 256 << 20,
    cdc_min_ts_interval: Annotated[
        float, typer.Option(metavar="SECONDS", help="Time between resolved timestamps, for ordered watches.")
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
