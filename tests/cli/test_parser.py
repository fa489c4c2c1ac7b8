"""How arguments and variables become the values of options."""

import random
from base64 import urlsafe_b64encode

import pytest

from rafthttp.cli import parser_of
from rafthttp.cli.output import CommandFailedError

SERVE = ["--id", "n1", "--listen", "127.0.0.1:1"]


def read(name, *arguments):
    return parser_of(name).read(arguments)


@pytest.mark.slow
def test_values_arrive_unchanged_wherever_the_options_stand():
    rng = random.Random(1)
    texts = ["", "-", "--", "-x", "--file", "--help", "a=b", "--a=b", "-5", " ", "%s", "@f", "'q'"]
    for _ in range(300):
        key, value, tag = rng.choices(texts, k=3)
        option = rng.choice([["--if-match", tag], [f"--if-match={tag}"]])
        parts = [[key], [value]]
        if {key, value} & {"--", "-x", "--file", "--help", "--a=b"}:
            parts = [option, ["--"], *parts]
        else:
            parts.insert(rng.randrange(3), option)
        options = read("kv put", *(word for part in parts for word in part))
        assert (options.key, options.value, options.if_match) == (key, value, tag)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ([*SERVE, "--in-mem"], "there is no option --in-mem; did you mean --in-memory?"),
        ([*SERVE, "--no-insecure"], "there is no option --no-insecure"),
        ([*SERVE, "-x"], "there is no option -x"),
        ([*SERVE, "extra"], "too many arguments: the command takes 0"),
        ([*SERVE, "--insecure=0"], "--insecure takes no value"),
        ([*SERVE, "--path"], "--path: expected one argument"),
        ([*SERVE, "--min-quorum", "1.5"], "--min-quorum is '1.5'; it must be a whole number"),
        (SERVE[2:], "--id or RAFTHTTP_ID is required"),
    ],
)
def test_what_cannot_be_understood_has_the_exit_code_2(arguments, says):
    with pytest.raises(CommandFailedError) as raised:
        read("serve", *arguments)
    assert says in str(raised.value)
    assert raised.value.code == 2


def test_a_flag_replaces_its_variable_and_the_last_flag_counts(monkeypatch):
    monkeypatch.setenv("RAFTHTTP_ID", "from-variable")
    monkeypatch.setenv("RAFTHTTP_ALLOW", "10.0.0.0/8 10.1.0.0/16")
    monkeypatch.setenv("RAFTHTTP_DATA_DIR", "")
    options = read("serve", *SERVE[2:])
    assert (options.id, options.data_dir) == ("from-variable", None)
    assert options.allow == ["10.0.0.0/8", "10.1.0.0/16"]
    options = read("serve", *SERVE, "--id", "n2", "--allow", "a", "--allow", "b,c", "-v")
    assert (options.id, options.allow, options.verbose) == ("n2", ["a", "b", "c"], True)


@pytest.mark.parametrize(
    ("text", "is_on"),
    [("1", True), ("True", True), ("yes\r", True), ('"on"', True), ("0", False), ("NO", False)],
)
def test_a_switch_comes_from_its_variable(monkeypatch, text, is_on):
    monkeypatch.setenv("RAFTHTTP_INSECURE", text)
    assert read("serve", *SERVE).insecure is is_on


def test_a_wrong_variable_is_named_unless_a_flag_replaces_it(monkeypatch):
    monkeypatch.setenv("RAFTHTTP_INSECURE", "never")
    assert read("serve", *SERVE, "--insecure").insecure
    with pytest.raises(
        CommandFailedError, match="RAFTHTTP_INSECURE is 'never'; it must be one of 1"
    ):
        read("serve", *SERVE)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "before", "field"),
    [
        ("cache delete", ["sessions"], "key"),
        ("cache keys", ["sessions"], "pattern"),
        ("cache clear", [], "namespace"),
        ("lock release", [], "name"),
        ("lock list", [], "prefix"),
        ("queue purge", [], "queue"),
        ("job run", [], "name"),
        ("remove", [], "id"),
        ("kv delete", [], "key"),
    ],
)
def test_a_random_id_that_begins_with_hyphens_is_a_name(command, before, field):
    rng = random.Random(command)
    for start in ["-", "--", "-h", "-v", "--url"] * 10:
        name = start + urlsafe_b64encode(rng.randbytes(30)).decode()
        parts = [*([word] for word in before), [name]]
        parts.insert(rng.randint(0, len(parts)), ["--url", "a:1"])
        options = read(command, *(word for part in parts for word in part))
        assert getattr(options, field) == name
        assert options.url in ("a:1", ["a:1"])  # `kv` takes several


@pytest.mark.parametrize(
    ("command", "arguments", "says"),
    [
        ("cache delete", ["sessions", "--old"], "then `--`, then the names"),
        ("queue purge", ["--deadd"], "did you mean --dead?"),
        ("queue purge", ["mail", "-dead"], "there is no option -dead"),
        ("lock list", ["-a"], "there is no option -a"),
        ("lock list", ["-all"], "did you mean --all?"),
        ("queue purge", ["-dead"], "did you mean --dead?"),
        ("queue limit", ["1KiB", "-force"], "there is no option -force"),
        ("kv put", ["-f", "value.txt"], "there is no option -f"),
        ("secret", ["-out"], "there is no option -out"),
        ("backup", ["-hq"], "there is no option -hq"),
    ],
)
def test_a_mistyped_option_is_neither_a_name_nor_a_call_for_help(command, arguments, says):
    with pytest.raises(CommandFailedError) as raised:
        read(command, *arguments)
    assert says in str(raised.value)


def test_help_with_one_hyphen_is_no_name(capsys):
    with pytest.raises(SystemExit, match="0"):
        read("kv delete", "-help")
    assert "usage:" in capsys.readouterr().out


def test_short_flags_can_be_joined():
    assert read("serve", *SERVE, "-vv").verbose
