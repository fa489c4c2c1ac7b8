"""The commands of the first release: its whole parser, its README, and what each flag does."""

import json
import re
import shlex
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import trustme

from harness.processes import preloads
from harness.processes.program import Program
from harness.releases.library import FIRST, build
from harness.servers.ports import free_ports
from harness.servers.processes import command, run_cli, serve_cluster
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import cli
from rafthttp.cli.deprecated import dispatch as commands
from rafthttp.cli.table import WITHOUT_LIST

# Prints a command line for each option of each command, and what the old parser makes of it.
WALK = """
import json, typer
from rafthttp.cli import app

def given(parameter):
    flags = [] if parameter.param_type_name == "argument" else parameter.opts
    if getattr(parameter, "is_flag", False):
        return [[flag] for flag in (*flags, *parameter.secondary_opts)]
    lines = [[flag, "7"] for flag in flags] or [["7"]]
    return [line * 2 for line in lines] if parameter.multiple else lines

def walk(name, command):
    for word, below in getattr(command, "commands", {}).items():
        yield from walk(f"{name} {word}".strip(), below)
    if hasattr(command, "commands"):
        return
    needed = [word for one in command.params if one.required for word in given(one)[0]]
    more = [line for one in command.params if not one.required for line in given(one)]
    for line in [[], *more]:
        assert not any(one.envvar for one in command.params)
        values = command.make_context(name, needed + line).params
        yield name, needed + line, values

print(json.dumps(list(walk("", typer.main.get_command(app))), default=str))
"""
RENAMED = {"node_id": "id", "as_json": "json"}


def plain(value):
    """A value of either parser, in one form."""
    if isinstance(value, list | tuple):
        return list(value) or None
    return str(value) if isinstance(value, Path) else value or None


@pytest.mark.wide
def test_every_option_of_the_old_parser_has_the_same_value_and_default(tmp_path):
    (tmp_path / "walk.py").write_text(WALK)
    release = build(FIRST)
    lines = json.loads(release.run(release.environment(tmp_path, tmp_path), "walk"))
    assert len({name for name, *_ in lines}) == 12
    for name, arguments, old in lines:
        is_old = cli._is_old(name, arguments)
        parser = commands.COMMANDS[name][0]() if is_old else cli.parser_of(name)
        new = vars(parser.read(arguments))
        new["sessions"] = not new.get("no_sessions")
        for key, value in old.items():
            if name == "simulate" and not any(key in word for word in arguments):
                continue  # the simulator has the defaults
            found = new.get(RENAMED.get(key, key))
            assert plain(found) == plain(value), (name, arguments, key)


@pytest.mark.slow
def test_todays_commands_do_not_load_the_old_ones():
    code = (
        "import sys; from rafthttp import cli\n"
        "for name in cli.COMMANDS: cli.run([*name.split(), '--help'])\n"
        "cli.run(['nonsense']); cli.run(['secret']); "
        "sys.exit('rafthttp.cli.deprecated' in sys.modules)"
    )
    assert (
        Program.run([sys.executable, "-c", code], capture_output=True, check=False).returncode == 0
    )


def test_simulate_says_what_to_run(capsys):
    assert cli.run(["simulate", "--driver", "--seeds", "5"]) == 1
    warning, error = capsys.readouterr().err.splitlines()
    assert warning.startswith("rafthttp: DeprecationWarning: `rafthttp simulate` is deprecated")
    assert "run `python -m harness.simulate --seeds 5 --servers` in a checkout" in error


@pytest.mark.parametrize(
    ("more", "says"),
    [(["--join", "127.0.0.1:2"], "give only one"), (["--members", "127.0.0.1:1"], "leave it out")],
)
def test_bootstrap_excludes_the_other_ways_to_begin(capsys, more, says):
    line = ["serve", "--id", "n1", "--listen", "127.0.0.1:1", "--in-memory", "--bootstrap"]
    assert cli.run([*line, *more]) == 1
    assert says in capsys.readouterr().err


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts `rafthttp` in the test's directory. Its output goes to `log`."""
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:

        def start(*arguments):
            return stack.enter_context(
                Program(command(*arguments), log=tmp_path / "log", preloaded=preloads.COMMAND_LINE)
            )

        yield start
    print((tmp_path / "log").read_text())


@pytest.fixture
def run(capsys):
    """Runs a command in this process, and returns its exit code, stdout and stderr."""

    def run(*arguments):
        code = cli.run([str(argument) for argument in arguments])
        return (code, *capsys.readouterr())

    return run


def wait_for_voters(run, count, url, *options):
    def probe():
        code, text, _ = run("status", url, "--json", *options)
        status = {"servers": []} if code else json.loads(text)
        voters = [server for server in status["servers"] if server["suffrage"] == "voter"]
        return len(voters) == count and status["leader"] and status["member"]

    wait_until(probe, f"{url} follows a leader of {count}")


@pytest.mark.slow
@pytest.mark.process
def test_the_commands_of_the_old_readme(start, run, tmp_path):
    readme = (build(FIRST).source.parent / "README.md").read_text()
    for old, port in zip(("8101", "8102"), free_ports(2), strict=True):
        readme = readme.replace(f"127.0.0.1:{old}", f"127.0.0.1:{port}")
    lines = [shlex.split(line) for line in re.findall(r"(?m)^\$ rafthttp (.*)", readme)]
    assert [line[0] for line in lines] == ["serve", "serve", "kv", "kv", "status"]
    files = {"a.jpg": bytes(range(256)), "2024/b c.jpg": b"", "2024/skip.tmp": b"x"}
    (tmp_path / "photos" / "2024").mkdir(parents=True)
    for name, data in files.items():
        (tmp_path / "photos" / name).write_bytes(data)
    for line in lines[:2]:
        start(*line)
    url = lines[2][-1]
    wait_for_voters(run, 2, url)
    assert run(*lines[2]) == (0, "", "")
    code, text, warning = run(*lines[3])
    assert (code, text) == (0, "stored 3 files, 257 B\n")
    assert "DeprecationWarning: `rafthttp kv import` is deprecated: write" in warning
    done = run_cli(*lines[4])
    assert done.returncode == 0
    assert re.search(r"(?m)^n2 +\S+ +voter +follower", done.stdout)
    assert done.stderr.endswith("is deprecated: write `rafthttp status --url URL`\n")
    log = (tmp_path / "log").read_text()
    for says in ("DeprecationWarning: --bootstrap", "DeprecationWarning: --join", "second cluster"):
        assert says in log

    assert run("kv", "export", "out", "--only-urls", "--url", url)[0] == 0
    found = {name: (tmp_path / "out" / name).read_bytes() for name in (*files, "greeting")}
    assert found == files | {"greeting": b"hello"}
    assert run("kv", "get", "--stale", "greeting", "--url", url)[:2] == (0, "hello")
    at = ("--url", url, "--prefix", "p/")
    assert run("kv", "import", "photos", "--exclude", "*.tmp", "--jobs", "1", *at)[0] == 0
    assert run("kv", "put", "p/../x", "outside", "--url", url)[0] == 0
    code, text, errors = run("kv", "export", "tree", *at)
    assert (code, text) == (1, "wrote and checked 2 files, 256 B\n")
    assert "p/../x: the key is no path of a file" in errors
    assert not (tmp_path / "x").exists()
    assert run("kv", "export", "flat", "--flat", "--stale", *at)[0] == 0
    assert run("kv", "import", "flat", "--flat", "--prefix", "q/", "--url", url)[0] == 0
    assert run("kv", "get", "q/../x", "--url", url)[:2] == (0, "outside")


@pytest.mark.wide
@pytest.mark.process
def test_nodes_with_a_token_restart_without_flags_and_later_get_a_list(start, run, tmp_path):
    for name in ("token", "wrong"):
        (tmp_path / name).write_text(f"the-{name}\n")
        (tmp_path / name).chmod(0o600)
    issued = (authority := trustme.CA()).issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(tmp_path / "ca")
    issued.private_key_and_cert_chain_pem.write_to_path(tmp_path / "pem")
    tls = ("--tls-ca", "ca", "--tls-cert", "pem", "--tls-key", "pem")
    token = ("--token-file", "token", *tls)
    one, two, three = (f"127.0.0.1:{port}" for port in free_ports(3))

    def serve(name, address, *more):
        line = ("--id", name, "--listen", address, "--data-dir", name, "--path", "/members")
        return start("serve", *line, "--allow", "127.0.0.0/8", *token, *more)

    first = serve("n1", one, "--bootstrap", "--no-sessions")
    second = serve("n2", two, "--join", f"https://{one}")
    stranger = serve("n3", three, "--join", one, "--token-file", "wrong")
    wait_for_voters(run, 2, two, *token)
    wait_until(lambda: "no valid bearer token" in (tmp_path / "log").read_text(), "n3 is refused")
    stranger.kill()
    assert run("kv", "put", "k", "v", "--url", two, *token)[0] == 0
    assert run("leave", two, "--token-file", "wrong", *tls)[0] == 1

    first.send_signal(signal.SIGHUP)
    for flags in ((), ("--no-sessions",)):
        second.terminate()
        assert second.wait(TIMEOUT_SECONDS) == 0
        second = serve("n2", two, *flags)
        wait_for_voters(run, 2, two, *token)

    def transfers_to_n2():
        run("transfer", one, "--to", "n1", *token)  # n2 may have won the election
        return run("transfer", one, "--to", "n2", *token)[1] == "n2 leads\n"

    wait_until(transfers_to_n2, "n2 leads")
    assert run("leave", one, *token)[:2] == (0, "n1 has left its cluster and stops\n")
    assert first.wait(TIMEOUT_SECONDS) == 0
    first = serve("n1", one, "--join", two)
    wait_for_voters(run, 2, one, *token)

    for process in (first, second):
        process.terminate()
        assert process.wait(TIMEOUT_SECONDS) == 0
    assert run("secret", "secret")[0] == 0
    for name, address in (("n1", one), ("n2", two)):
        serve(name, address, "--members", f"{one},{two}", "--secret-file", "secret")
    wait_for_voters(run, 2, two, *token)
    assert run("kv", "get", "k", "--url", one, *token)[:2] == (0, "v")
    assert not list(tmp_path.glob(f"n[12]/{WITHOUT_LIST}"))
    assert "internal error" not in (tmp_path / "log").read_text()


@pytest.mark.slow
@pytest.mark.process
def test_the_old_leave_signs_for_nodes_with_a_secret(run, tmp_path):
    with serve_cluster(tmp_path, 1) as cluster:
        node = cluster.start_all()
        code, _, errors = run("leave", node.url, "--secret-file", cluster.secret_file)
    assert code == 1
    assert "n1 is the last voter" in errors
