"""`rafthttp serve`: read and check its options. `process` does the rest."""

from __future__ import annotations

import ipaddress
import logging
from argparse import Namespace
from collections.abc import Callable
from dataclasses import fields
from typing import TYPE_CHECKING, Final

from rafthttp import RaftHttpError
from rafthttp.cli.member_settings import (
    add_member_settings,
    is_loopback,
    list_missing_options,
    read_advertise,
)
from rafthttp.cli.options import (
    add_path,
    add_timeout,
    add_tls,
    add_token_file,
    host_and_port,
    number,
    one_address,
    read_tls,
    seconds,
    size_bytes,
    word,
)
from rafthttp.cli.output import (
    CommandFailedError,
    ExitCode,
)
from rafthttp.cli.parser import Parser
from rafthttp.http import TLSFiles, Tokens
from rafthttp.http.address_lists import split_list
from rafthttp.raft.support.inputs import parse_choice

if TYPE_CHECKING:
    from rafthttp.admin.access import Network
    from rafthttp.cli.service.process import ServeOptions


_SERVICE_PATHS: Final = frozenset(
    {"/kv", "/sessions", "/status", "/healthz", "/readyz", "/openapi.json"}
)


def serve_options(parser: Parser) -> None:
    """Add the options."""
    parser.description = (
        f"{parser.description} Start every node with the same --members and --secret-file, at every"
        " start: the nodes form one cluster, once. Without --members, the node runs alone."
    )
    _add_cluster_options(parser)
    _add_data_options(parser)
    _add_security_options(parser)
    _add_network_options(parser)


def _add_cluster_options(parser: Parser) -> None:
    option, switch = parser.option, parser.switch
    text = "the name of this node. Never give it to another one"
    option("--id", "ID", text, word, variable="RAFTHTTP_ID", required=True)
    option("--listen", "HOST:PORT", "the address to serve on", required=True)
    add_member_settings(parser)
    text = "how long a new node must be healthy before it gets its vote"
    option("--server-stabilization-time", "DURATION", text, seconds, 0.0)
    switch("--cleanup-dead-servers", "remove dead nodes from the cluster")
    text = "a node that is silent for this long is dead"
    option("--dead-server-last-contact-threshold", "DURATION", text, seconds, 86400.0)
    option("--min-quorum", "COUNT", "keep at least this many voters", number, 3)
    text = "how long a leader tries to let another node lead before it stops"
    option("--hand-over", "DURATION", text, seconds, 0.4)
    switch("--lease-reads", "read without a network round trip. Set it on all nodes")


def _add_data_options(parser: Parser) -> None:
    option = parser.option
    parser.switch("--in-memory", "keep nothing on disk")
    option("--snapshot-threshold", "COUNT", "take a snapshot after this many entries", number, 8192)
    text = "take a snapshot after this many bytes of writes"
    option("--snapshot-threshold-bytes", "SIZE", text, size_bytes, 256 << 20)
    text = "the time between checks whether a snapshot is due"
    option("--snapshot-interval", "DURATION", text, seconds, 120.0)
    text = "log entries kept after a snapshot, for nodes that lag"
    option("--trailing-logs", "COUNT", text, number, 10240)
    text = "how long a leader goes on while its disk hangs"
    option("--disk-timeout", "DURATION", text, seconds, 10.0)


def _add_security_options(parser: Parser) -> None:
    add_token_file(parser, "the tokens to accept, one a line")
    text = "a network that may connect"
    parser.option("--allow", "CIDR", text, split_list, (), variable="RAFTHTTP_ALLOW", repeated=True)
    parser.switch("--insecure", "accept everybody who can connect", variable="RAFTHTTP_INSECURE")
    add_tls(parser)
    text = "serve without TLS behind a proxy that ends it"
    parser.switch("--tls-at-proxy", text, variable="RAFTHTTP_TLS_AT_PROXY")


def _add_network_options(parser: Parser) -> None:
    option = parser.option
    add_path(parser)
    option("--root-path", "PREFIX", "what a proxy in front removes from each path", word, "")
    add_timeout(parser, 10.0, "for a handshake, join or leave")
    text = "how to dial other nodes; auto tries raw first"
    option("--carrier", "auto|raw|websocket", text, default="auto")
    text = "the form of log lines"
    option("--log-format", "text|json", text, default="text", variable="RAFTHTTP_LOG_FORMAT")
    parser.switch("--verbose", "log more", short="-v")
    parser.switch("--stop-with-stdin", "")


def serve(options: Namespace) -> int:
    """Run the node, and return the exit code."""
    return run_node(options)


def run_node(
    options: Namespace, adapt: Callable[[ServeOptions], ServeOptions] = lambda checked: checked
) -> int:
    """Check the options and serve. If the log is JSON, an error is a line of the log, too."""
    from rafthttp.cli.service import process

    as_json = parse_choice(options.log_format, ("text", "json"), "--log-format") == "json"
    try:
        checked = adapt(_checked(options))
        _log_to_stderr(options.id, as_json=as_json, verbose=options.verbose)
        process.run(checked)
    except RaftHttpError as error:
        if not as_json:
            raise
        # A wrong option ends the command before it has set up the log.
        _log_to_stderr(options.id, as_json=True, verbose=False)
        logging.getLogger("rafthttp.serve").error("%s", error)
        return error.code if isinstance(error, CommandFailedError) else ExitCode.FAILED
    return ExitCode.DONE


def _checked(options: Namespace) -> ServeOptions:
    from rafthttp.cli.service.process import ServeOptions

    if (options.data_dir is None) != options.in_memory:
        raise CommandFailedError("give either --data-dir DIR or --in-memory")
    if not options.timeout > 0:
        raise CommandFailedError(f"--timeout is {options.timeout:g}; it must be above 0")
    if not 0 <= options.hand_over <= 60:
        raise CommandFailedError(f"--hand-over is {options.hand_over:g}; it must be from 0 to 60")
    carrier = parse_choice(options.carrier, ("auto", "raw", "websocket"), "--carrier")
    _check_path(options.path)
    listen, advertise = one_address(options.listen, "--listen"), options.advertise
    host, port = host_and_port(listen)
    members = tuple(split_list(options.members or "", "--members"))
    token = None if options.token_file is None else Tokens.read(options.token_file)
    guarded = token is not None or bool(options.allow) or options.tls_ca is not None
    if options.insecure and guarded:
        raise CommandFailedError(
            "--insecure accepts everybody, so it cannot be used with --token-file, --allow"
            " or --tls-ca"
        )
    no_secret = bool(members) and options.secret_file is None
    missing = _missing_for_others(
        listen, host, advertise, guarded=guarded or options.insecure, no_secret=no_secret
    )
    if missing:
        raise CommandFailedError(missing)
    values = vars(options) | {
        "node_id": options.id,
        "listen": (host, port),
        "advertise": listen if advertise is None else read_advertise(advertise),
        "members": members,
        "root_path": options.root_path.rstrip("/"),
        "token": token,
        "allow": tuple(map(_parse_network, options.allow)),
        "tls": _tls(options),
        "carrier": carrier,
    }
    names = {field.name for field in fields(ServeOptions)}
    return ServeOptions(**{name: value for name, value in values.items() if name in names})


def _tls(options: Namespace) -> TLSFiles | None:
    if options.tls_at_proxy:
        if options.tls_cert is not None or options.tls_key is not None:
            raise CommandFailedError("--tls-at-proxy serves without TLS: the proxy has --tls-cert")
        return TLSFiles(ca=options.tls_ca)  # for dialling alone
    tls = read_tls(options)
    for flag, given in (("--members", options.members), ("--advertise", options.advertise)):
        if tls is None and "https://" in (given or "").lower():
            raise CommandFailedError(
                f"{flag} has https://: give --tls-cert and --tls-key, or --tls-at-proxy"
            )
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
    wants = list_missing_options(listen, advertise, lacks_secret=no_secret)
    if not guarded and not is_loopback(host):
        wants.append(
            f"{listen} can be reached from other machines: give --token-file, --allow"
            " or --tls-ca, or --insecure to accept everybody"
        )
    return "; and ".join(wants) or None


def _parse_network(text: str) -> Network:
    try:
        return ipaddress.ip_network(text)
    except ValueError as error:
        raise CommandFailedError(f"--allow is {text!r}, which is not a network: {error}") from None


def _log_to_stderr(node_id: str, *, as_json: bool, verbose: bool) -> None:
    from rafthttp.admin import LogFormatter

    handler = logging.StreamHandler()
    handler.setFormatter(LogFormatter(node_id, as_json=as_json))
    logging.basicConfig(handlers=[handler], level=logging.WARNING)
    logging.getLogger("rafthttp").setLevel(logging.DEBUG if verbose else logging.INFO)
