"""`cluster`: run PD and stores as processes on this machine, and inject faults."""

from __future__ import annotations

import dataclasses
import itertools
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import FAILED, Failure
from pytikv.tools.cli.options import CheckedCommand, JsonOption, command
from pytikv.tools.cli.serve import ApiVersion

if TYPE_CHECKING:
    from pytikv.cluster.report import Report


NameArgument = Annotated[str | None, typer.Argument(description="Name of the cluster. Default: the running one.")]
ServerArgument = Annotated[
    str, typer.Argument(metavar="STORE|pd", description="Such as store-2, 2, pd, or id:4 for an id in PD.")
]
StoreArgument = Annotated[
    str, typer.Argument(metavar="STORE", description="Such as store-2, 2, or id:4 for an id in PD.")
]
BinariesOption = Annotated[
    str | None,
    typer.Option(metavar="DIR|auto", description="Run the real pd-server and tikv-server. Without DIR: find them."),
]

_WATCH_S = 1.0
_DOWN_S = 60.0


@dataclasses.dataclass(frozen=True)
class ClusterFlags:
    """The options of a command for one cluster."""

    cluster: Annotated[
        str | None,
        typer.Option("--cluster", "-c", metavar="NAME", description="Name of the cluster. Default: the running one."),
    ] = None
    as_json: JsonOption = False


# --- start and stop ---------------------------------------------------------------------------------------------------


class BinariesCommand(CheckedCommand):
    """Reads `--binaries` without a folder as `--binaries auto`. Typer has no options with an optional value."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        pairs = itertools.pairwise([*args, "--"])
        words = ["--binaries=auto" if word == "--binaries" and after.startswith("-") else word for word, after in pairs]
        return super().parse_args(ctx, words)


@command(
    "pytikv cluster up --api-version 2",
    "pytikv cluster up shop --api-version 2 --stores 5 --background",
    cls=BinariesCommand,
)
def up(
    name: Annotated[
        str | None, typer.Argument(description="Keep data and ports under this name. Default: delete them at the end.")
    ] = None,
    stores: Annotated[int | None, typer.Option(ge=1, le=99, description="Number of stores. Default: 3.")] = None,
    api_version: Annotated[
        ApiVersion | None, typer.Option(description="1: plain, 1ttl: raw keys with TTL, 2: keyspaces. Default: 1.")
    ] = None,
    binaries: BinariesOption = None,
    pds: Annotated[
        int | None, typer.Option(ge=1, le=9, description="Number of PDs, with real ones. Default: 1.")
    ] = None,
    port_offset: Annotated[int, typer.Option(ge=0, le=40000, description="Add this to the default ports.")] = 0,
    config_pd: Annotated[
        Path | None, typer.Option(metavar="FILE", dir_okay=False, description="TOML file with PD's options.")
    ] = None,
    config_store: Annotated[
        Path | None, typer.Option(metavar="FILE", dir_okay=False, description="TOML file with the stores' options.")
    ] = None,
    tls: Annotated[
        bool, typer.Option("--tls", description="Encrypt all connections, with generated certificates.")
    ] = False,
    proxies: Annotated[
        bool, typer.Option("--proxies", description="Start the servers behind proxies, for `cut-off` and `delay`.")
    ] = False,
    background: Annotated[
        bool, typer.Option("--background", description="Return when ready. Stop it with `down`.")
    ] = False,
    timeout: Annotated[float, typer.Option(ge=1.0, description="Seconds to wait until it is ready.")] = 60.0,
    as_json: JsonOption = False,
) -> None:
    """Start PD and stores on this machine.

    When all stores are up and a write has succeeded, the command prints one line, `ready tikv://HOST:PORT`. SIGINT and
    SIGTERM stop all processes. If a port is in use, a free port is chosen.
    """
    from pytikv.cluster.local import LocalCluster
    from pytikv.cluster.running import run_cluster

    if background:
        _start_in_background(timeout)
        return
    if binaries is None:
        _check_options(name, config_pd, config_store)
    cluster = LocalCluster(
        stores,
        api_version,
        binaries == "auto" or binaries,
        name=name,
        port_offset=port_offset,
        pds=pds,
        tls=tls or None,
        pd_config=_read_toml(config_pd),
        store_config=_read_toml(config_store),
        timeout=timeout,
        proxies=proxies,
    )

    def ready(url: str) -> None:
        output.result({"cluster": cluster.name, "ready": url}, f"ready {url}", as_json=as_json)

    run_cluster(cluster, ready, output.note)


def _check_options(name: str | None, of_pd: Path | None, of_stores: Path | None) -> None:
    """Refuse unknown options with their file and line. The servers only see a merged copy of the user's file."""
    from pytikv.cluster.home import clusters
    from pytikv.server.toml_file import read_toml

    if (of_pd or of_stores) is None or any(one.name == name and one.is_real for _, one in clusters()):
        # Real servers may have newer options.
        return
    from pytikv.server.pd.config import KNOWN
    from pytikv.server.store_config import OPTIONS

    for path, known in ((of_pd, KNOWN), (of_stores, OPTIONS)):
        if path is not None:
            read_toml(str(path), known)


def _read_toml(path: Path | None) -> dict[str, Any] | None:
    from pytikv.server.toml_file import load_toml

    return None if path is None else load_toml(str(path))[1]


def _start_in_background(timeout: float) -> None:
    """Run this command again, detached, and wait for its first line."""
    import subprocess
    import tempfile

    from pytikv.rt.own_command import own_command

    arguments = [argument for argument in sys.argv[1:] if argument != "--background"]
    with tempfile.TemporaryFile("w+", encoding="utf-8") as notes:
        process = subprocess.Popen(
            [*own_command(), *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=notes,
            text=True,
            start_new_session=True,
        )
        assert process.stdout is not None
        with process.stdout as lines:
            # This returns within the timeout, at the latest when the process ends.
            line = lines.readline()
        notes.seek(0)
        said = notes.read().strip()
    if not line:
        code = process.wait(timeout)
        if code <= 0 or not said:
            raise Failure(f"the cluster was stopped before it was ready. {said}")
        output.note(said)  # the error, already formatted
        raise typer.Exit(code)
    if said:
        output.note(said)
    output.line(line.strip())


@command("pytikv cluster down", "pytikv cluster down shop --delete")
def down(
    name: NameArgument = None,
    delete: Annotated[bool, typer.Option("--delete", description="Also delete the data of a named cluster.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Stop a cluster. Only the data of named clusters is kept."""
    from pytikv.cluster.home import clusters, running_cluster

    found = {description.name: home for home, description in clusters()}
    if name is None or name not in found or found[name].is_running:
        home, description = running_cluster(name)
        _stop(home, description.launcher, description.control)
        name = description.name
    if delete and name in found and found[name].path.exists():
        found[name].delete()
    state = "deleted" if name in found and not found[name].path.exists() else "stopped"
    output.result({"cluster": name, "state": state}, f"{name} is {state}", as_json=as_json)


def _stop(home: Any, launcher: int, control: str) -> None:
    import os
    import signal

    if not control:
        text = "this cluster is still starting, or a Python program runs it"
        raise Failure(text, advice=f"wait until it is ready, or stop its process ({launcher})")
    os.kill(launcher, signal.SIGTERM)
    end = time.monotonic() + _DOWN_S
    while home.is_running:
        if time.monotonic() > end:
            raise Failure(f"the launcher, process {launcher}, did not stop within {_DOWN_S:g} s")
        time.sleep(0.05)


# --- show -------------------------------------------------------------------------------------------------------------


@command("pytikv cluster ps")
def ps(as_json: JsonOption = False) -> None:
    """List the clusters of this machine."""
    from pytikv.cluster.home import clusters

    rows = [(one, home.is_running) for home, one in clusters()]
    records = [{"name": one.name, "running": runs, "url": one.url, "stores": len(one.stores)} for one, runs in rows]
    shown = [[one.name, "running" if runs else "stopped", one.url, len(one.stores)] for one, runs in rows]
    output.listing(records, ["cluster", "state", "url", "stores"], shown, as_json=as_json)


@command("pytikv cluster status --watch")
def status(
    name: NameArgument = None,
    watch: Annotated[bool, typer.Option("--watch", description="Refresh every second until interrupted.")] = False,
    check: Annotated[bool, typer.Option("--check", description="Exit with code 1 if there is a problem.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Show the servers of a cluster, and its problems.

    `id` is the number of the store in PD, as in `pytikv regions` and `pytikv stores`. Other commands
    accept this number as `id:4`.
    """
    from pytikv.cluster.home import running_cluster
    from pytikv.cluster.report import report

    while True:
        found = report(running_cluster(name)[1])
        if watch and sys.stdout.isatty() and not as_json:
            sys.stdout.write("\x1b[H\x1b[2J")
        _show(found, as_json)
        if not watch:
            break
        time.sleep(_WATCH_S)
    if check and found.problems:
        raise typer.Exit(FAILED)


def _show(found: Report, as_json: bool) -> None:
    if as_json:
        output.print_json(dataclasses.asdict(found))
        return
    columns = ["server", "process", "pid", "address", "id", "to PD", "leaders", "regions"]
    rows = []
    for one in found.servers:
        of_pd = [one.store_id, one.pd_state, one.leaders, one.regions] if one.store_id else [""] * 4
        rows.append([one.name, one.state, one.pid or "", one.address, *of_pd])
    output.table(columns, rows)
    for problem in found.problems:
        output.note(problem)


@command("pytikv cluster logs 2 -n 50")
def logs(
    server: Annotated[str | None, typer.Argument(metavar="STORE|pd", description="The server. Default: all.")] = None,
    lines: Annotated[
        int | None,
        typer.Option("--lines", "-n", ge=1, description="Number of lines. Default: 20 on a terminal, otherwise all."),
    ] = None,
    flags: ClusterFlags = ClusterFlags(),
) -> None:
    """Print the last lines of the servers' logs."""
    from pytikv.cluster.home import clusters, running_cluster
    from pytikv.cluster.members import find_name
    from pytikv.cluster.report import report

    # Stopped clusters are included.
    known = {description.name: (home, description) for home, description in clusters()}
    home, description = known[flags.cluster] if flags.cluster in known else running_cluster(flags.cluster)
    names = [member.name for member in description.members]

    def ids() -> dict[str, int]:
        servers = report(description).servers if home.is_running else ()
        return {one.name: one.store_id for one in servers if one.store_id is not None}

    wanted = names if server is None else [find_name(server, names, ids)]
    for name in wanted:
        path = home.path / name / "log.txt"
        if len(wanted) > 1 and not flags.as_json:
            output.styled(f"==> {path}", "bold")
        for line in path.read_text("utf-8", "replace").splitlines()[-output.limit_of(lines, 20) :]:
            output.result({"server": name, "line": line}, line, as_json=flags.as_json)


# --- faults and changes -----------------------------------------------------------------------------------------------


def _do(flags: ClusterFlags, name: str, **options: Any) -> None:
    """Send a command to the launcher and print its response."""
    from pytikv.cluster.control import command as send
    from pytikv.cluster.home import running_cluster

    _, description = running_cluster(flags.cluster)
    result = send(description.control, {"command": name, **options})
    output.result({"cluster": description.name, "result": result}, result, as_json=flags.as_json)


@command("pytikv cluster kill 2", "pytikv cluster kill pd")
def kill(server: ServerArgument, flags: ClusterFlags = ClusterFlags()) -> None:
    """Kill a server immediately (SIGKILL)."""
    _do(flags, "kill", server=server)


@command("pytikv cluster stop 2")
def stop(server: ServerArgument, flags: ClusterFlags = ClusterFlags()) -> None:
    """Stop a server normally (SIGTERM)."""
    _do(flags, "stop", server=server)


@command("pytikv cluster restart 2")
def restart(server: ServerArgument, flags: ClusterFlags = ClusterFlags()) -> None:
    """Restart a server and wait until it has caught up."""
    _do(flags, "restart", server=server)


@command("pytikv cluster pause 2")
def pause(server: ServerArgument, flags: ClusterFlags = ClusterFlags()) -> None:
    """Suspend a server (SIGSTOP). Its connections stay open, but it does not respond."""
    _do(flags, "pause", server=server)


@command("pytikv cluster resume 2")
def resume(server: ServerArgument, flags: ClusterFlags = ClusterFlags()) -> None:
    """Resume a paused server."""
    _do(flags, "resume", server=server)


@command("pytikv cluster cut-off 2", "pytikv cluster cut-off 2 --silently")
def cut_off(
    server: ServerArgument,
    silently: Annotated[
        bool, typer.Option("--silently", description="Keep connections open, but let no data pass.")
    ] = False,
    flags: ClusterFlags = ClusterFlags(),
) -> None:
    """Cut a server off from clients. The other servers can still reach it.

    Unless the cluster was started with `--proxies`, the server first restarts behind a proxy.
    """
    _do(flags, "cut_off", server=server, silently=silently)


@command("pytikv cluster delay 2 --latency 0.2")
def delay(
    server: ServerArgument,
    latency: Annotated[float, typer.Option(ge=0.0, le=60.0, description="Delay in seconds. 0 ends it.")] = 0.2,
    flags: ClusterFlags = ClusterFlags(),
) -> None:
    """Delay the responses of a server to clients.

    Unless the cluster was started with `--proxies`, the server first restarts behind a proxy.
    """
    _do(flags, "delay", server=server, latency=latency)


@command("pytikv cluster isolate 2")
def isolate(store: StoreArgument, flags: ClusterFlags = ClusterFlags()) -> None:
    """Disconnect a store from the other stores. Clients and PD can still reach the store."""
    _do(flags, "isolate", server=store)


@command("pytikv cluster partition 1 2,3")
def partition(
    one: Annotated[str, typer.Argument(metavar="STORE,...", description="The stores of one side.")],
    other: Annotated[str, typer.Argument(metavar="STORE,...", description="The stores of the other side.")],
    flags: ClusterFlags = ClusterFlags(),
) -> None:
    """Disconnect two groups of stores from each other."""
    _do(flags, "partition", one=one.split(","), other=other.split(","))


@command("pytikv cluster heal")
def heal(flags: ClusterFlags = ClusterFlags()) -> None:
    """End all faults, and start servers that are paused or down."""
    _do(flags, "heal")


@command("pytikv cluster slow 2 --latency 0.1")
def slow(
    store: StoreArgument,
    latency: Annotated[float, typer.Option(ge=0.0, le=60.0, description="Delay in seconds. 0 ends it.")] = 0.05,
    flags: ClusterFlags = ClusterFlags(),
) -> None:
    """Delay the messages of a store to the other stores."""
    _do(flags, "slow", server=store, latency=latency)


@command("pytikv cluster fill-disk 2", "pytikv cluster fill-disk 2 --off")
def fill_disk(
    store: StoreArgument,
    off: Annotated[bool, typer.Option("--off", description="End the fault.")] = False,
    flags: ClusterFlags = ClusterFlags(),
) -> None:
    """Make the writes of a store fail as if its disk were full."""
    _do(flags, "fill_disk", server=store, full=not off)


@command("pytikv cluster add-store")
def add_store(flags: ClusterFlags = ClusterFlags()) -> None:
    """Add a store."""
    _do(flags, "add_store")


@command("pytikv cluster remove-store 4")
def remove_store(store: StoreArgument, flags: ClusterFlags = ClusterFlags()) -> None:
    """Move all data off a store, then stop it. Refused if the remaining stores cannot hold all replicas."""
    _do(flags, "remove_store", server=store)


@command("pytikv cluster transfer-leader 2 store-3")
def transfer_leader(
    region: Annotated[int, typer.Argument(description="Id of the region, from `pytikv regions`.")],
    store: StoreArgument,
    flags: ClusterFlags = ClusterFlags(),
) -> None:
    """Make a store the leader of a region."""
    _do(flags, "transfer_leader", region=region, server=store)


@command("pytikv cluster split user_5000")
def split(
    keys: Annotated[list[str], typer.Argument(metavar="KEY", description="Transactional keys (escaped).")],
    flags: ClusterFlags = ClusterFlags(),
) -> None:
    """Split regions at the given keys."""
    from pytikv.cluster.home import running_cluster
    from pytikv.files.escape import unescape
    from pytikv.tools.cli.session import transaction_client

    _, description = running_cluster(flags.cluster)
    with transaction_client(description.url) as client:
        made = client.split([unescape(key) for key in keys])
    text = f"new regions: {' '.join(map(str, made)) or 'none'}"
    output.result({"cluster": description.name, "regions": made}, text, as_json=flags.as_json)


_PANELS = {
    "Start here": [up, down, ps, status, logs],
    "Faults": [kill, stop, restart, pause, resume, cut_off, delay, isolate, partition, slow, fill_disk, heal],
    "Changes": [add_store, remove_store, transfer_leader, split],
}


@command(panels=_PANELS, needs_subcommand=True)
def cluster() -> None:
    """Run a cluster on this machine, watch it, and inject faults."""
