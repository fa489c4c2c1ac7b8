"""The options of `rafthttp member` without a module."""

import io
import shlex

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rafthttp.cli.output import CommandFailedError
from rafthttp.cli.standalone import announce, complete_options
from rafthttp.cli.table import parser_of
from rafthttp.node.standalone_dir import remember_data_dir
from rafthttp.raft.errors import ConfigError


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("", "give --listen HOST:PORT"),
        ("--listen 0.0.0.0:8101", "add --secret-file FILE"),
        ("--listen [::]:8101 --members a:1,b:1", "give --advertise.*give --secret-file"),
        ("--listen 127.0.0.1:8101 --advertise 0.0.0.0:8101", "names no host"),
    ],
)
def test_a_missing_option_is_named(arguments, advice):
    with pytest.raises(CommandFailedError, match=advice):
        complete_options(parser_of("member").read(arguments.split()))


@pytest.mark.slow
@settings(max_examples=20)
@given(st.ip_addresses(v=4), st.integers(1, 65535))
def test_the_printed_directory_depends_only_on_the_port(host, port):
    options = parser_of("member").read(["--listen", f"{host}:{port}", "--secret-file", "secret"])
    text = complete_options(options)
    assert options.data_dir.is_absolute()
    assert options.data_dir.name == f"member-{port}"
    assert f"Data directory: {options.data_dir}\n" in text
    assert "rafthttp://0.0.0.0" not in text


def test_a_state_directory_that_cannot_be_used_is_named_with_the_variables(monkeypatch, tmp_path):
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "file"))
    arguments = ["--listen", "127.0.0.1:8100"]
    with pytest.raises(CommandFailedError, match=r"RAFTHTTP_DATA_DIR.*XDG_STATE_HOME"):
        complete_options(parser_of("member").read(arguments))
    text = complete_options(parser_of("member").read([*arguments, "--data-dir", str(tmp_path)]))
    assert "No program can use this URL yet" in text
    assert "RAFTHTTP_SECRET_FILE" in text


def start(listen, data_dir=None):
    """Take the steps of a member's start that concern its data directory, and return that."""
    flags = [] if data_dir is None else ["--data-dir", str(data_dir)]
    options = parser_of("member").read(["--listen", listen, *flags])
    complete_options(options)
    options.data_dir.mkdir(exist_ok=True)
    (options.data_dir / "raft.db").touch()
    remember_data_dir(listen, options.data_dir)
    return options.data_dir


def test_a_member_that_has_lost_its_data_directory_is_refused(tmp_path):
    default = start("127.0.0.1:8100")
    named = start("127.0.0.1:8100", tmp_path / "my data")
    with pytest.raises(ConfigError) as refusal:
        start("127.0.0.1:8100")
    advice = [shlex.split(line) for line in str(refusal.value).split("`")[1::2]]
    assert advice == [[f"RAFTHTTP_DATA_DIR={named}"], [f"RAFTHTTP_DATA_DIR={default}"]]
    start("127.0.0.1:8100", default)
    assert start("127.0.0.1:8100") == default


def test_a_member_begins_empty_once_its_earlier_data_are_gone(tmp_path):
    start("127.0.0.1:8100", tmp_path / "data").rename(tmp_path / "old")
    assert start("127.0.0.1:8100").name == "member-8100"


def test_the_data_directory_of_another_member_stops_none(tmp_path):
    start("127.0.0.2:8100", tmp_path / "data")
    assert start("127.0.0.1:8100").name == "member-8100"
    assert start("127.0.0.2:8101").name == "member-8101"


def test_a_directory_is_announced_in_a_code_page_that_lacks_its_letters(monkeypatch):
    output = io.TextIOWrapper(io.BytesIO(), "cp1252")
    monkeypatch.setattr("sys.stdout", output)
    announce("Data directory: \u044f\nURL", as_json=False)
    assert output.buffer.getvalue() == b"Data directory: \\u044f\nURL\n"
