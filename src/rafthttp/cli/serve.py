"""`rafthttp serve`: read and check its options. `rafthttp.cli.server` does the rest."""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Annotated, Final

import typer

from rafthttp import RaftHttpError
from rafthttp.admin import LogFormatter
from rafthttp.admin.access import Network
from rafthttp.cli.options import SecretFile
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.cli.plain import parse_address
from rafthttp.cli.tls import CERT_HELP, KEY_HELP, read_tls
from rafthttp.http import TLSFiles, Tokens

_SERVICE_PATHS: Final = frozenset(
    {"/kv", "/sessions", "/status", "/healthz", "/readyz", "/openapi.json"}
)


@dataclass(frozen=True, slots=True)
class ServeOptions:
    """The checked options of `serve`."""

    node_id: str
    listen: tuple[str, int]
    advertise: str
    data_dir: Path | None
    members: tuple[str, ...]
    secret_file: Path | None
    path: str
    root_path: str
    token: Tokens | None
    allow: tuple[Network, ...]
    insecure: bool
    tls: TLSFiles | None
    timeout: float
    carrier: str
    server_stabilization_time: float
    cleanup_dead_servers: bool
    dead_server_last_contact_threshold: float
    min_quorum: int
    hand_over: float
    snapshot_threshold: int
    snapshot_threshold_bytes: int
    snapshot_interval: float
    trailing_logs: int
    disk_timeout: float
    lease_reads: bool
    stop_with_stdin: bool

    @property
    def mutual_tls(self) -> bool:
        """Whether clients need a certificate of the authority."""
        return self.tls is not None and self.tls.cert is not None and self.tls.ca is not None

    @property
    def scheme(self) -> str:
        """The scheme of the node's URLs."""
        return "http" if self.tls is None else "https"


def _logging_errors(command: Callable[..., None]) -> Callable[..., None]:
    """If the log is JSON, log the error that ends a command. Otherwise the caller prints it."""

    @wraps(command)
    def run(**options: object) -> None:
        try:
            command(**options)
        except RaftHttpError as error:
            if options["log_format"] != "json":
                raise
            # A wrong option ends the command before it has set up the log.
            _log_to_stderr(str(options["node_id"]), "json", verbose=False)
            logging.getLogger("rafthttp.serve").error("%s", error)
            code = error.code if isinstance(error, CommandFailedError) else ExitCode.FAILED
            raise typer.Exit(code) from None

    return run


@_logging_errors
def serve(
    node_id: Annotated[
        str,
        typer.Option(
            "--id", envvar="RAFTHTTP_ID", help="Name of this node. Never give it to another one."
        ),
    ],
    listen: Annotated[str, typer.Option(metavar="HOST:PORT", help="The address to serve on.")],
    advertise: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT",
            envvar="RAFTHTTP_ADDRESS",
            help="The address that other nodes connect to. [default: --listen]",
        ),
    ] = None,
    data_dir: Annotated[
        Path | None,
        typer.Option(metavar="DIR", envvar="RAFTHTTP_DATA_DIR", help="Directory for the data."),
    ] = None,
    in_memory: Annotated[bool, typer.Option("--in-memory", help="Keep nothing on disk.")] = False,
    members: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT,...",
            envvar="RAFTHTTP_MEMBERS",
            help="The addresses of all nodes, this one included. The same on all, at every start.",
        ),
    ] = None,
    secret_file: SecretFile = None,
    path: Annotated[
        str, typer.Option(help="Path that members connect to. The same on all nodes.")
    ] = "/raft",
    root_path: Annotated[
        str,
        typer.Option(metavar="PREFIX", help="Prefix that a proxy in front removes from each path."),
    ] = "",
    token_file: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            envvar="RAFTHTTP_TOKEN_FILE",
            help="File with the tokens to accept, one a line.",
        ),
    ] = None,
    allow: Annotated[
        list[str] | None,
        typer.Option(
            metavar="CIDR",
            envvar="RAFTHTTP_ALLOW",
            help="A network that may connect. Can be repeated.",
        ),
    ] = None,
    insecure: Annotated[
        bool,
        typer.Option(
            "--insecure", envvar="RAFTHTTP_INSECURE", help="Accept everybody who can connect."
        ),
    ] = False,
    tls_cert: Annotated[
        Path | None, typer.Option(metavar="FILE", envvar="RAFTHTTP_TLS_CERT", help=CERT_HELP)
    ] = None,
    tls_key: Annotated[
        Path | None, typer.Option(metavar="FILE", envvar="RAFTHTTP_TLS_KEY", help=KEY_HELP)
    ] = None,
    tls_ca: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            envvar="RAFTHTTP_TLS_CA",
            help="Accept only certificates of this authority (PEM).",
        ),
    ] = None,
    tls_at_proxy: Annotated[
        bool,
        typer.Option(
            "--tls-at-proxy",
            envvar="RAFTHTTP_TLS_AT_PROXY",
            help="Serve without TLS behind a proxy that ends it.",
        ),
    ] = False,
    timeout: Annotated[float, typer.Option(help="Seconds for a handshake, join or leave.")] = 10.0,
    carrier: Annotated[
        str, typer.Option(help="How to dial other nodes: raw, websocket, or auto (raw first).")
    ] = "auto",
    server_stabilization_time: Annotated[
        float, typer.Option(help="Seconds that a new node must be healthy before it gets its vote.")
    ] = 0.0,
    cleanup_dead_servers: Annotated[
        bool, typer.Option("--cleanup-dead-servers", help="Remove dead nodes from the cluster.")
    ] = False,
    dead_server_last_contact_threshold: Annotated[
        float, typer.Option(metavar="SECONDS", help="A node that is silent for this long is dead.")
    ] = 86400.0,
    min_quorum: Annotated[int, typer.Option(help="Keep at least this many voters.")] = 3,
    lease_reads: Annotated[
        bool,
        typer.Option(
            "--lease-reads", help="Read without a network round trip. Set it on all nodes."
        ),
    ] = False,
    snapshot_threshold: Annotated[
        int, typer.Option(help="Take a snapshot after this many entries.")
    ] = 8192,
    snapshot_threshold_bytes: Annotated[
        int, typer.Option(help="Take a snapshot after this many bytes of writes.")
    ] = 256 << 20,
    snapshot_interval: Annotated[
        float, typer.Option(help="Seconds between checks whether a snapshot is due.")
    ] = 120.0,
    trailing_logs: Annotated[
        int, typer.Option(help="Log entries kept after a snapshot, for nodes that lag.")
    ] = 10240,
    disk_timeout: Annotated[
        float, typer.Option(help="Seconds that a leader goes on while its disk hangs.")
    ] = 10.0,
    hand_over: Annotated[
        float, typer.Option(help="Seconds for a leader to let another node lead before it stops.")
    ] = 0.4,
    log_format: Annotated[
        str, typer.Option(envvar="RAFTHTTP_LOG_FORMAT", help="Log lines of text, or json.")
    ] = "text",
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="Log more.")] = False,
    stop_with_stdin: Annotated[bool, typer.Option("--stop-with-stdin", hidden=True)] = False,
) -> None:
    """Run one node of the key-value service.

    Start every node with the same --members and --secret-file, at every start: the nodes form one
    cluster, once. Without --members, the node runs alone.
    """
    if (data_dir is None) != in_memory:
        raise CommandFailedError("give either --data-dir DIR or --in-memory")
    if not timeout > 0:
        raise CommandFailedError(f"--timeout is {timeout:g}; it must be above 0")
    if not 0 <= hand_over <= 60:
        raise CommandFailedError(f"--hand-over is {hand_over:g}; it must be from 0 to 60")
    if carrier not in ("auto", "raw", "websocket"):
        raise CommandFailedError(f"--carrier is {carrier!r}; it must be auto, raw or websocket")
    _check_path(path)
    host, port = parse_address(listen, "--listen")
    token = None if token_file is None else Tokens.read(token_file)
    mutual_tls = tls_ca is not None
    if insecure and (token or allow or mutual_tls):
        raise CommandFailedError(
            "--insecure accepts everybody, so it cannot be used with --token-file, --allow"
            " or --tls-ca"
        )
    guarded = token is not None or bool(allow) or insecure or mutual_tls
    missing = _missing_for_others(
        listen, host, advertise, guarded=guarded, no_secret=bool(members) and secret_file is None
    )
    if missing:
        raise CommandFailedError(missing)
    options = ServeOptions(
        node_id=node_id,
        listen=(host, port),
        advertise=listen if advertise is None else _checked_advertise(advertise),
        data_dir=data_dir,
        members=tuple(address.strip() for address in members.split(",")) if members else (),
        secret_file=secret_file,
        path=path,
        root_path=root_path.rstrip("/"),
        token=token,
        allow=tuple(_parse_network(text) for text in _networks(allow)),
        insecure=insecure,
        tls=_tls(tls_cert, tls_key, tls_ca, at_proxy=tls_at_proxy),
        timeout=timeout,
        carrier=carrier,
        server_stabilization_time=server_stabilization_time,
        cleanup_dead_servers=cleanup_dead_servers,
        dead_server_last_contact_threshold=dead_server_last_contact_threshold,
        min_quorum=min_quorum,
        hand_over=hand_over,
        snapshot_threshold=snapshot_threshold,
        snapshot_threshold_bytes=snapshot_threshold_bytes,
        snapshot_interval=snapshot_interval,
        trailing_logs=trailing_logs,
        disk_timeout=disk_timeout,
        lease_reads=lease_reads,
        stop_with_stdin=stop_with_stdin,
    )
    _log_to_stderr(node_id, log_format, verbose=verbose)
    from rafthttp.cli.server import run  # loads the whole server, which no other command needs

    run(options)


def _tls(
    cert: Path | None, key: Path | None, ca: Path | None, *, at_proxy: bool
) -> TLSFiles | None:
    if at_proxy:
        if cert is not None or key is not None:
            raise CommandFailedError("--tls-at-proxy serves without TLS: the proxy has --tls-cert")
        return TLSFiles(ca=ca)  # for dialling alone
    tls = read_tls(cert, key, ca)
    if tls is not None and tls.cert is None:
        raise CommandFailedError("--tls-ca needs --tls-cert and --tls-key too")
    return tls


def _check_path(path: str) -> None:
    """Refuse a path for members that the key-value API uses."""
    taken = "/" + path.strip("/").partition("/")[0]
    if taken in _SERVICE_PATHS:
        raise CommandFailedError(
            f"--path is {path}, but the key-value API uses {taken}: choose another path"
        )


def _missing_for_others(
    listen: str, host: str, advertise: str | None, *, guarded: bool, no_secret: bool
) -> str | None:
    """Name the options that are missing although other machines can connect."""
    wants: list[str] = []
    if advertise is None and _is_unspecified(host):
        wants.append(
            f"--listen {listen} names no host: give --advertise HOST:PORT, where the other"
            " nodes reach this one"
        )
    if no_secret and not _is_loopback(host):
        wants.append(
            "members on other machines need the same secret: give --secret-file FILE"
            " (`rafthttp secret` prints a secret)"
        )
    if not guarded and not _is_loopback(host):
        wants.append(
            f"{listen} can be reached from other machines: give --token-file, --allow"
            " or --tls-ca, or --insecure to accept everybody"
        )
    return "; and ".join(wants) or None


def _checked_advertise(advertise: str) -> str:
    host, _ = parse_address(advertise, "--advertise")
    if _is_unspecified(host):
        raise CommandFailedError(
            f"--advertise {advertise} names no host: give the one at which the other nodes"
            " reach this one"
        )
    return advertise


def _is_unspecified(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _networks(options: list[str] | None) -> tuple[str, ...]:
    """Return the networks of repeated options. In the environment they are separated by commas."""
    return tuple(text.strip() for option in options or () for text in option.split(",") if text)


def _parse_network(text: str) -> Network:
    try:
        return ipaddress.ip_network(text)
    except ValueError as error:
        raise CommandFailedError(f"--allow is {text!r}, which is not a network: {error}") from None


def _log_to_stderr(node_id: str, log_format: str, *, verbose: bool) -> None:
    if log_format not in ("text", "json"):
        raise CommandFailedError(f"--log-format is {log_format!r}; it must be text or json")
    handler = logging.StreamHandler()
    handler.setFormatter(LogFormatter(node_id, as_json=log_format == "json"))
    logging.basicConfig(handlers=[handler], level=logging.WARNING)
    logging.getLogger("rafthttp").setLevel(logging.DEBUG if verbose else logging.INFO)
