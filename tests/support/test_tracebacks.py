"""A failed start keeps the application's frames, and loses those of the package."""

import traceback
from dataclasses import dataclass

import pytest

from rafthttp import ConfigError, Node, StateMachine
from rafthttp.http import Handler
from rafthttp.http.validation import split_address
from rafthttp.support.tracebacks import ShortTraceback, format_failure, format_frames


def functions_in(error):
    return [frame.name for frame in traceback.extract_tb(error.__traceback__)]


def make_handler():
    Handler(timeout=-1)


def test_a_refusal_keeps_its_class_and_the_frames_of_the_application():
    with pytest.raises(ConfigError) as raised, ShortTraceback(ConfigError):
        make_handler()
    assert functions_in(raised.value)[1:] == ["make_handler"]


def test_a_refusal_keeps_its_class_if_its_cause_is_frozen():
    @dataclass(frozen=True)
    class FrozenError(Exception):
        code: int

    with pytest.raises(ConfigError, match="mine"), ShortTraceback(ConfigError):
        raise ConfigError("mine") from FrozenError(1)


def test_another_error_keeps_all_frames():
    with pytest.raises(ValueError, match="missing") as raised, ShortTraceback(ConfigError):
        split_address(None)
    assert "split_address" in functions_in(raised.value)
    assert "in split_address" in format_failure(raised.value)
    assert "in split_address" in format_frames(raised.value)


def test_an_error_that_the_caller_is_handling_is_left_alone():
    try:
        make_handler()
    except ConfigError as earlier:
        before = functions_in(earlier)
        with pytest.raises(ConfigError), ShortTraceback(ConfigError):
            make_handler()
        after = functions_in(earlier)
    assert after == before
    assert after[-1] == "__init__"


def test_a_refusal_is_one_line_unless_the_application_has_caused_it():
    refusal = ConfigError("the data do not fit")
    assert format_failure(refusal) == "ConfigError: the data do not fit"
    try:
        {}["price"]
    except KeyError as cause:
        refusal.__cause__ = cause
    assert '{}["price"]' in format_failure(refusal)


def test_the_frames_of_a_failed_import_lack_the_cause_which_the_caller_reports():
    class Tags(StateMachine):
        names: set[str]

    with pytest.raises(TypeError, match="has a set") as raised:
        Node(Tags)
    frames = format_frames(raised.value)
    assert "Node(Tags)" in frames
    assert frames.count('File "') == 1
    assert "has a set" not in frames


def test_a_refusal_keeps_its_notes():
    refusal = ConfigError("the data do not fit")
    refusal.add_note("in the field price")
    assert format_failure(refusal) == "ConfigError: the data do not fit\nin the field price"


def test_a_syntax_error_shows_its_place_although_it_has_no_frame():
    error = SyntaxError("invalid syntax", ("shop.py", 3, 1, "def book(:"))
    assert 'File "shop.py", line 3' in format_frames(error)
