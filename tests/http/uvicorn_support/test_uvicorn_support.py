"""Only `http/uvicorn_support` uses uvicorn's internals."""

import ast
import re
from pathlib import Path

import pytest
import uvicorn

from rafthttp import ConfigError
from rafthttp.http import Handler

PACKAGE = Path(__file__).parents[3] / "src" / "rafthttp"
HOME = PACKAGE / "http" / "uvicorn_support"

INTERNALS = {
    "_get_upgrade",
    "_unset_keepalive_if_required",
    "_unsupported_upgrade_warning",
    "asgi_receive",
    "cycle",
    "flow",
    "handler_task",
    "handshake_started_event",
    "http_protocol_class",
    "is_ssl",
    "message_event",
    "response_complete",
    "response_started",
    "run_asgi",
    "server_state",
    "ws_protocol_class",
}
"""Attributes of uvicorn's objects, which code can reach without an import."""

LEAKS = {"find_config", "keep_unparsed", "take_over"}
"""Functions of that folder which return or take an object of uvicorn."""

LOGGERS = {"uvicorn.access", "uvicorn.error"}

SIGNS = re.compile("|".join(["uvicorn", *(rf"[.\"']{name}\b" for name in INTERNALS)]))
"""A file without any of these is not parsed, which would take seconds."""


def internals_in(source):
    """Yield each use of uvicorn beyond its exported names and its loggers."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names):
                for one in names:
                    if one.name.startswith("uvicorn.") or (one.name == "uvicorn" and one.asname):
                        yield one.name
            case ast.ImportFrom("uvicorn", names):
                yield from (one.name for one in names if one.name not in uvicorn.__all__)
            case ast.ImportFrom(str(module)) if module.startswith("uvicorn."):
                yield module
            case ast.ImportFrom(str(module), names) if ".uvicorn_support" in module:
                yield from (one.name for one in names if one.name in LEAKS or one.name[0] == "_")
            case ast.Attribute(ast.Name("uvicorn"), name) if name not in uvicorn.__all__:
                yield name
            case ast.Attribute(_, name) | ast.Constant(str(name)) if name in INTERNALS:
                yield name
            case ast.Constant(str(text)) if re.fullmatch(r"uvicorn(\.\w+)+", text):
                yield from {text} - LOGGERS


@pytest.mark.wide
def test_no_module_outside_the_folder_uses_them():
    sources = {path: path.read_text("utf-8") for path in PACKAGE.rglob("*.py")}
    found = {
        path: sorted(set(internals_in(text)))
        for path, text in sources.items()
        if SIGNS.search(text)
    }
    found[PACKAGE / "contrib/celery/transport.py"].remove("cycle")  # of kombu's connection
    assert {path: names for path, names in found.items() if names and path.parent != HOME} == {}
    assert found[HOME / "connection.py"]


def test_the_listed_attributes_are_those_that_the_folder_uses():
    text = "".join(path.read_text("utf-8") for path in HOME.glob("*.py"))
    assert {*INTERNALS, *LEAKS} <= set(re.findall(r"\w+", text))


@pytest.mark.parametrize(
    "source",
    [
        "import uvicorn.server",
        "import uvicorn as web",
        "from uvicorn import supervisors",
        "from uvicorn.server import ServerState",
        "uvicorn.protocols",
        "sys.modules['uvicorn.server']",
        "receive.__self__.message_event.set()",
        "getattr(config, 'is_ssl', False)",
        "from rafthttp.http.uvicorn_support.server import find_config",
    ],
)
def test_each_kind_of_use_is_found(source):
    assert SIGNS.search(source)
    assert list(internals_in(source))


def test_an_endpoint_refuses_only_a_uvicorn_that_takes_a_body_for_a_request(monkeypatch):
    for version in ("0.59.0", "0.100.2", "1.0.0rc1"):
        monkeypatch.setattr("uvicorn.__version__", version)
        Handler()
    for version in ("0.58.3", "0.9.1"):
        monkeypatch.setattr("uvicorn.__version__", version)
        with pytest.raises(ConfigError, match=f"this is {version}: pip install --upgrade uvicorn"):
            Handler()
