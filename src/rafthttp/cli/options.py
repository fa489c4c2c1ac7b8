"""Options that several commands have, and what they lead to."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from http import HTTPStatus
from inspect import Parameter, signature
from pathlib import Path
from typing import Annotated, Any

import typer

from rafthttp.cli.tls import CA_HELP, CERT_HELP, KEY_HELP, read_tls
from rafthttp.kv.client import ServiceError

Urls = Annotated[
    list[str] | None,
    typer.Option(
        "--url",
        metavar="URL",
        envvar="RAFTHTTP_URL",
        help="A node. Can be repeated. [default: http://127.0.0.1:8101]",
    ),
]
TokenFile = Annotated[
    Path | None,
    typer.Option(
        "--token-file",
        metavar="FILE",
        envvar="RAFTHTTP_TOKEN_FILE",
        help="File whose first token is sent.",
    ),
]
SecretFile = Annotated[
    Path | None,
    typer.Option(
        "--secret-file",
        metavar="FILE",
        envvar="RAFTHTTP_SECRET_FILE",
        help="File with the secret that only members have (`rafthttp secret` prints one)."
        " [default: one for all programs of this user on this machine]",
    ),
]
Timeout = Annotated[
    float, typer.Option("--timeout", help="Seconds for one request with all its attempts.")
]


def explained(error: ServiceError, token_file: Path | None) -> str:
    """Describe a refusal of the service. For a refused token, say what to do."""
    if error.status != HTTPStatus.UNAUTHORIZED:
        return str(error)
    if token_file is None:
        return "the service needs a token: give --token-file FILE"
    return f"the service does not accept the token in {token_file}"


_client: ContextVar[ssl.SSLContext | None] = ContextVar("_client", default=None)


def client_context() -> ssl.SSLContext | None:
    """Return the context for the running command's options. None means the default context."""
    return _client.get()


def with_tls(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options --tls-ca, --tls-cert and --tls-key to a client command."""

    @wraps(command)
    def run(*args: Any, **kwargs: Any) -> None:
        files = [kwargs.pop(name) for name in ("tls_cert", "tls_key", "tls_ca")]
        tls = read_tls(*files)
        token = _client.set(None if tls is None else tls.client)
        try:
            command(*args, **kwargs)
        finally:
            _client.reset(token)

    own = signature(command, eval_str=True)
    options = [
        Parameter(
            name,
            Parameter.KEYWORD_ONLY,
            default=None,
            annotation=Annotated[
                Path | None,
                typer.Option(metavar="FILE", envvar=f"RAFTHTTP_{name.upper()}", help=text),
            ],
        )
        for name, text in (("tls_ca", CA_HELP), ("tls_cert", CERT_HELP), ("tls_key", KEY_HELP))
    ]
    extended = own.replace(parameters=[*own.parameters.values(), *options])
    run.__signature__ = extended  # type: ignore[attr-defined]  # read by `inspect.signature`
    run.__annotations__ = {p.name: p.annotation for p in extended.parameters.values()}
    del run.__wrapped__  # else `inspect.signature` would return that of the wrapped function
    return run
