"""What the log and the overview say about the end of a certificate or an authority."""

import asyncio

import pytest

from harness.servers.certificates import DAY, issue, make_authority, write_files
from harness.waiting import until
from rafthttp.features.text import time_text
from rafthttp.http.security.certificates import Validity
from rafthttp.http.security.tls_files import TLSFiles
from rafthttp.member.monitoring.certificate_ends import TlsReport, describe_ends, warn_of_ends

YEAR_1970 = Validity(0, 365 * DAY)


@pytest.mark.parametrize(
    ("day", "state"),
    [
        (-1, "is not valid before 1970-01-01T00:00:00Z: check the clocks"),
        (334.9, None),
        (335, "expires at 1971-01-01T00:00:00Z: renew it"),
        (365, "expired at 1971-01-01T00:00:00Z: renew it"),
    ],
)
def test_members_with_the_same_dates_share_a_sentence(day, state):
    reports = {"b": TlsReport(YEAR_1970), "a": TlsReport(YEAR_1970), "c": TlsReport()}
    expected = [] if state is None else [f"The TLS certificate of a, b {state}."]
    assert describe_ends(reports, day * DAY) == expected


async def test_a_member_logs_at_its_start_that_its_authority_ends(tmp_path, caplog):
    authority = make_authority(ends=29 * DAY)
    files = TLSFiles(**write_files(tmp_path, issue(authority), [authority]))
    warning = asyncio.create_task(warn_of_ends("n1", files))
    await until(lambda: caplog.messages)
    warning.cancel()
    (message,) = caplog.messages
    assert message.startswith(f"The TLS authority of n1 expires at {time_text(authority.ends_at)}")
