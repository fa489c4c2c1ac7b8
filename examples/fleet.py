"""A daemon that clusters itself: one HTTPS port, three voters, and a one-time token for joining.

Each daemon keeps its files in a directory with its name. Found a fleet, and let another join:

    python examples/fleet.py n1 127.0.0.1:8001 found
    curl --unix-socket n1/control -X POST http://fleet/tokens > token
    python examples/fleet.py n2 127.0.0.1:8002 join < token

Leave out the last word at every later start. It needs aiohttp, and `openssl` to found a fleet.
"""

import argparse
import asyncio
import hashlib
import secrets
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from datetime import datetime, timedelta
from pathlib import Path

import aiohttp
from aiohttp import web
from aiohttp.typedefs import Handler

from rafthttp import (
    AutopilotConfig,
    MembershipError,
    Node,
    Outcome,
    RaftError,
    StateMachine,
    command,
)
from rafthttp.http import TLSFiles, dial_tls, new_secret, write_secret
from rafthttp.http.servers.aiohttp import setup

SHARED_FILES = ("cert.pem", "key.pem", "secret")  # every member has the same
MAKE_CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650 -batch"
    " -subj /CN=fleet -addext subjectAltName=DNS:fleet -out cert.pem -keyout key.pem"
)


class Fleet(StateMachine):
    """The state that all daemons share."""

    settings: dict[str, str]
    tokens: dict[str, datetime]  # the digest of a token's password -> when it expires

    @command
    def configure(self, key: str, value: str) -> None:
        """Change a setting of the whole fleet."""
        self.settings[key] = value

    @command
    def invite(self, digest: str) -> None:
        """Accept a token for the next hour."""
        self.tokens[digest] = self.entry.time + timedelta(hours=1)

    @command
    def redeem(self, digest: str) -> bool:
        """Use a token up. Commands run one after the other, so only one caller gets True."""
        return digest in self.tokens and self.entry.time < self.tokens.pop(digest)


def digest_of(data: bytes) -> str:
    """Hash a password or a certificate. The time to compare digests betrays no password."""
    return hashlib.sha256(data).hexdigest()


def found() -> None:
    """Write the files of a new fleet, whose list of members has only this daemon."""
    subprocess.run(MAKE_CERTIFICATE.split(), cwd=home, check=True, capture_output=True)
    write_secret(home / "secret", new_secret())
    write_secret(home / "members", address)


async def join(token: str) -> None:
    """Exchange a token for the fleet's files. Only a server with its certificate gets to see it."""
    member, fingerprint, password = token.strip().split("/")
    pinned = aiohttp.Fingerprint(bytes.fromhex(fingerprint))
    async with aiohttp.ClientSession(f"https://{member}", raise_for_status=True) as http:
        response = await http.post("/enrol", data=password, ssl=pinned)
        answer = await response.json()
    for name in SHARED_FILES:
        write_secret(home / name, answer[name])
    write_secret(home / "members", ",".join({address, *answer["members"]}))


async def enrol(request: web.Request) -> web.Response:
    """Answer `join`. Besides the node's own paths, this is all that the network can reach."""
    digest = digest_of(await request.read())
    is_known = digest in (await node.read()).tokens  # so that a stranger cannot fill the log
    if not (is_known and await node.call(Fleet.redeem, digest)):
        raise web.HTTPForbidden(reason="The token is wrong, used or expired")
    voters = [server.address for server in node.raft.get_configuration().configuration.voters]
    files = {name: (home / name).read_text() for name in SHARED_FILES}
    return web.json_response({"members": voters, **files})


control = web.RouteTableDef()  # for the operator, on a socket in the daemon's private directory


@control.post("/tokens")
async def make_token(_: web.Request) -> web.Response:
    """Return a token, which says whom to ask, how to recognise the fleet, and a password."""
    password = secrets.token_hex()
    await node.call(Fleet.invite, digest_of(password.encode()))
    fingerprint = digest_of(ssl.PEM_cert_to_DER_cert((home / "cert.pem").read_text()))
    return web.Response(text=f"{address}/{fingerprint}/{password}\n")


@control.get("/members")
async def list_members(_: web.Request) -> web.Response:
    """Return the role of each member."""
    overview = await node.overview()
    return web.json_response({server.id: server.suffrage for server in overview.servers})


@control.delete("/members/{name}")
async def remove_member(request: web.Request) -> web.Response:
    """Remove a member. If that was a voter, another member gets its vote."""
    await node.remove(request.match_info["name"])
    return web.Response()


@control.post("/backup")
async def back_up(_: web.Request) -> web.Response:
    """Write a backup into this daemon's directory."""
    await node.backup(home / "backup.tar.gz")
    return web.Response()


@control.put("/settings/{key}")
async def configure(request: web.Request) -> web.Response:
    """Change a setting, through any member."""
    await node.call(Fleet.configure, request.match_info["key"], await request.text())
    return web.Response()


@control.get("/settings")
async def list_settings(_: web.Request) -> web.Response:
    """Return all settings, with every change that was acknowledged before."""
    return web.json_response(dict((await node.read()).settings))


@web.middleware
async def report_outcome(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer 409 or 503 if nothing was changed, and 504 if that is unknown."""
    try:
        return await handler(request)
    except (MembershipError, FileExistsError) as error:
        return web.Response(text=f"{error}\n", status=409)
    except RaftError as error:
        status = 503 if error.outcome is Outcome.DEFINITE else 504
        return web.Response(text=f"{error}\n", status=status)


async def serve_control(_: web.Application) -> AsyncIterator[None]:
    """Serve the operator's socket as long as the daemon runs."""
    control_app = web.Application(middlewares=[report_outcome])
    control_app.add_routes(control)
    runner = web.AppRunner(control_app)
    await runner.setup()
    await web.UnixSite(runner, home / "control").start()
    yield
    await runner.cleanup()


parser = argparse.ArgumentParser(description="Run one daemon of a fleet.")
parser.add_argument("name", help="its id, and the directory for its files")
parser.add_argument("address", help="HOST:PORT, at which the other daemons reach it")
parser.add_argument("first_step", nargs="?", choices=["found", "join"])
arguments = parser.parse_args()
home, address = Path(arguments.name), arguments.address

if bool(arguments.first_step) == (home / "members").exists():
    parser.error("give `found` or `join` at the first start of a daemon, and at no other")
home.mkdir(exist_ok=True)
home.chmod(0o700)
if arguments.first_step == "found":
    found()
elif arguments.first_step == "join":
    try:
        asyncio.run(join(sys.stdin.readline()))
    except (aiohttp.ClientError, ValueError) as error:
        sys.exit(f"cannot join with this token: {type(error).__name__}: {error}")

members = (home / "members").read_text().strip().split(",")
if members == [address] and not arguments.first_step and not any(home.glob("data/*")):
    sys.exit(f"without its data, {home} would found a second fleet: move it aside, and `join`")

node = Node(
    Fleet,
    id=home.name,
    address=address,
    members=members,
    data_dir=home.resolve() / "data",
    secret_file=home / "secret",
    dial=dial_tls(TLSFiles(ca=home / "cert.pem"), server_hostname="fleet"),
    scheme="https",
    autopilot=AutopilotConfig(voters=3),
)
app = web.Application(middlewares=[report_outcome])
app.router.add_post("/enrol", enrol)
setup(app, node)
app.cleanup_ctx.append(serve_control)
host, _, port = address.rpartition(":")
tls = TLSFiles(cert=home / "cert.pem", key=home / "key.pem")
web.run_app(app, host=host.strip("[]"), port=int(port), backlog=2048, ssl_context=tls.server)
