"""The tickets of commands that outlast an attempt, in virtual time."""

import asyncio

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.http import ForwardResponse
from rafthttp.http.outgoing.attempt_limit import current_limit
from rafthttp.member.operations.client_format import HELD, UNKNOWN_TICKET, WITHDRAW_SECONDS, Resume
from rafthttp.member.operations.held_commands import HeldCommands

ATTEMPT = 1.6
"""The member's part of a client's attempt."""
DONE = ForwardResponse(200, b"done")


def now():
    return asyncio.get_running_loop().time()


class Caller:
    def __init__(self, on_gone=None):
        self.on_gone = on_gone
        self.response = asyncio.get_running_loop().create_future()

    def answer(self, response):
        self.response.set_result(response)  # a second answer raises

    def answer_later(self, respond):
        self.response = asyncio.ensure_future(respond())


class Command:
    """Takes so many seconds, in a call of 60 s."""

    def __init__(self, seconds, seconds_left=60.0, error=None):
        self.seconds = seconds
        self.error = error
        self.runs = 0
        self.was_cancelled = False
        self.was_given_up = False
        self.held = HeldCommands()
        self.caller = Caller(self._give_up)
        self.held.answer(self._respond, self.caller, ATTEMPT, seconds_left)

    def _give_up(self):
        self.was_given_up = True

    async def _respond(self):
        self.runs += 1
        self.limit = current_limit()
        try:
            await asyncio.sleep(self.seconds)
        except asyncio.CancelledError:
            self.was_cancelled = True
            raise
        if self.error is not None:
            raise self.error
        return DONE

    def resume(self, ticket, seconds_left=60.0):
        self.caller = Caller()
        self.held.resume(Resume(ticket, seconds_left), self.caller, ATTEMPT)
        return self.caller.response

    async def take_ticket(self):
        response = await self.caller.response
        assert response.status == HELD
        return response.body

    async def check_nothing_is_left(self):
        await asyncio.sleep(0.001)
        assert not self.held._by_ticket
        assert not self.held._tasks
        await asyncio.sleep(60)  # a timer would give a ticket now
        assert not self.held._by_ticket


@pytest.mark.parametrize("seconds", [0, 0.4, 0.5, 1.3, 3, 20])
@in_virtual_time
async def test_a_client_hears_from_its_member_in_each_attempt_and_then_gets_the_answer(seconds):
    began = now()
    heard_at = began
    command = Command(seconds)
    response = await command.caller.response
    while response.status == HELD:
        assert now() - heard_at < ATTEMPT
        heard_at = now()
        response = await command.resume(response.body)
    assert (response, command.runs) == (DONE, 1)
    assert now() - began == pytest.approx(seconds, abs=0.001)
    await command.check_nothing_is_left()
    assert not command.was_given_up


@in_virtual_time
async def test_an_answer_waits_for_its_client_and_is_given_once():
    command = Command(1)
    ticket = await command.take_ticket()
    await asyncio.sleep(ATTEMPT)
    assert await command.resume(ticket) == DONE
    assert (await command.resume(ticket)).status == UNKNOWN_TICKET
    await command.check_nothing_is_left()


@in_virtual_time
async def test_a_ticket_serves_one_caller_at_a_time_and_only_at_its_member():
    command = Command(1)
    other = Command(1)
    ticket = await command.take_ticket()
    assert ticket != await other.take_ticket()
    assert (await other.resume(ticket)).status == UNKNOWN_TICKET
    first = command.resume(ticket)
    assert (await command.resume(ticket)).status == UNKNOWN_TICKET
    assert await first == DONE


@pytest.mark.parametrize("seconds_left", [None, 0.0, -1.0, float("nan"), float("inf")])
@in_virtual_time
async def test_a_client_that_cannot_resume_gets_no_ticket(seconds_left):
    command = Command(20, seconds_left)
    assert await command.caller.response == DONE
    assert command.limit is None


@pytest.mark.parametrize("seconds", [1, 50])
@in_virtual_time
async def test_a_command_whose_client_never_asks_again_is_withdrawn(seconds):
    command = Command(seconds)
    ticket = await command.take_ticket()
    await asyncio.sleep(3 * ATTEMPT)
    assert command.was_given_up
    assert command.was_cancelled is (seconds == 50)
    assert (await command.resume(ticket)).status == UNKNOWN_TICKET
    await command.check_nothing_is_left()


@pytest.mark.parametrize("when", ["before it begins", "in its first attempt", "after a ticket"])
@in_virtual_time
async def test_a_command_whose_client_goes_is_withdrawn_at_once(when):
    command = Command(50)
    if when == "in its first attempt":
        await asyncio.sleep(0.1)
    elif when == "after a ticket":
        command.resume(await command.take_ticket())
    command.caller.on_gone()
    assert command.was_given_up
    await command.check_nothing_is_left()
    assert command.was_cancelled is (when != "before it begins")
    assert not command.caller.response.done()


@in_virtual_time
async def test_a_client_can_shorten_the_time_of_its_command_but_not_prolong_it():
    command = Command(50)
    command.resume(await command.take_ticket(), seconds_left=5.0)
    assert command.limit.call_seconds == pytest.approx(5)
    command.resume(await command.take_ticket(), seconds_left=100.0)
    assert command.limit.call_seconds < 5
    await command.held.close()


@pytest.mark.parametrize("has_caller", [False, True])
@in_virtual_time
async def test_a_member_that_stops_ends_its_commands_without_a_definite_answer(has_caller):
    command = Command(50)
    ticket = await command.take_ticket()
    if has_caller:
        command.resume(ticket)
    await command.held.close()
    assert command.was_cancelled
    if has_caller:
        assert command.caller.response.result().status == 500
    await command.check_nothing_is_left()


@in_virtual_time
async def test_an_internal_error_is_logged_and_answered(caplog):
    command = Command(1, error=KeyError("a bug"))
    assert (await command.resume(await command.take_ticket())).status == 500
    assert "a bug" in caplog.text
    await command.check_nothing_is_left()


@pytest.mark.parametrize("has_caller", [False, True])
@in_virtual_time
async def test_a_command_that_its_client_withdraws_ends_at_once(has_caller):
    command = Command(50)
    ticket = await command.take_ticket()
    left_requests = [command.resume(ticket)] if has_caller else []
    for response in [*left_requests, command.resume(ticket, WITHDRAW_SECONDS)]:
        assert response.result().status == UNKNOWN_TICKET
    await asyncio.sleep(0.001)
    assert command.was_cancelled
    await command.check_nothing_is_left()
