"""Three members with TLS live through a certificate that expires. `status` says what is safe."""

import json
import ssl
import sys
import time

import httpx
import pytest

from harness.networks.router import missing_router
from harness.networks.site import APPLICATION, MEMBERS, open_site, other_members
from harness.servers.certificates import issue, make_authority, write_files
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.features.text import time_text
from rafthttp.http import TLSFiles

# A member takes changed files within 5 s. The rest is for the checks before the end.
LIFE_SECONDS = 30
NOT_HEALTHY = 3


@pytest.fixture(autouse=True)
def _needs_router():
    if reason := missing_router():
        pytest.skip(reason)


class Operator:
    def __init__(self, site):
        self.site = site
        self.authority = make_authority()
        self.files = {}
        for host in (*MEMBERS, APPLICATION):
            self.renew(host)

    def renew(self, host, **dates):
        issued = issue(self.authority, self.site.namespaces.host(host), **dates)
        self.files[host] = write_files(self.site.directory / f"tls{host}", issued, [self.authority])
        return issued

    def variables(self, host):
        return {f"RAFTHTTP_TLS_{name.upper()}": path for name, path in self.files[host].items()}

    def start(self, host):
        return self.site.start_member(host, **self.variables(host))

    def wait_for_status(self, asked, what, is_expected):
        """Return the exit code of `status`, and its JSON, once that is as expected."""

        def ask():
            arguments = ["rafthttp", "status", "--json", "--url", self.site.addresses[asked]]
            program = self.site.start_module(APPLICATION, *arguments, **self.variables(APPLICATION))
            code = program.wait(TIMEOUT_SECONDS)
            if not program.output().startswith("{"):
                return None
            overview = json.loads(program.output())
            return (code, overview) if is_expected(overview) else None

        return wait_until(ask, what)

    def wait_for_health(self, asked):
        code, overview = self.wait_for_status(
            asked, "health", lambda overview: overview["healthy"] and overview["failure_tolerance"]
        )
        assert (code, hosts_with(overview, "may_stop")) == (0, list(MEMBERS))
        assert "TLS" not in overview["detail"]
        return int(overview["leader"].removeprefix("n"))

    def write(self, first):
        code = f"import rafthttp; rafthttp.Client({self.site.url(first)!r}).cache.set('key', 1)"
        command = [sys.executable, "-c", code]
        program = self.site.start(APPLICATION, command, **self.variables(APPLICATION))
        assert program.wait(TIMEOUT_SECONDS) == 0, program.output()

    def wait_for_probes(self, host):
        context = TLSFiles(**self.files[APPLICATION]).make_client_context()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE  # as the probes of Kubernetes
        with httpx.Client(verify=context, trust_env=False) as http:
            for probe in ("healthz", "readyz"):
                url = f"https://{self.site.addresses[host]}/{probe}"
                wait_until(lambda url=url: http.get(url).is_success, url)


def hosts_with(overview, field):
    return sorted(int(one["id"].removeprefix("n")) for one in overview["servers"] if one[field])


def test_three_members_live_through_a_certificate_that_expires(tmp_path):
    with open_site(tmp_path) as site:
        operator = Operator(site)
        members = {host: operator.start(host) for host in MEMBERS}
        leader = operator.wait_for_health(MEMBERS[0])
        follower, faulty = other_members(leader)

        # Its end is near: that is said, and does not hold up a rolling restart.
        ends_at = operator.renew(faulty, ends=LIFE_SECONDS).ends_at
        warning = f"The TLS certificate of n{faulty} expires at {time_text(ends_at)}"
        code, _ = operator.wait_for_status(
            leader,
            "a warning",
            lambda overview: warning in overview["detail"] and overview["healthy"],
        )
        assert code == 0
        wait_until(lambda: warning in members[faulty].output(), "the warning in the log")

        # It has expired, and the open connections go on. The very first answer must show it.
        wait_until(lambda: time.time() > ends_at + 2, "the end", LIFE_SECONDS + TIMEOUT_SECONDS)
        code, overview = operator.wait_for_status(leader, "an answer", bool)
        assert (code, overview["failure_tolerance"]) == (NOT_HEALTHY, 0)
        assert set(hosts_with(overview, "may_stop")) <= {faulty}

        def names_only_the_faulty(overview):
            reasons = {server["id"]: server["reason"] for server in overview["servers"]}
            return (
                hosts_with(overview, "healthy") == other_members(faulty)
                and hosts_with(overview, "may_stop") == [faulty]
                and "certificate has expired" in reasons[f"n{faulty}"]
            )

        for host in (leader, follower):
            operator.wait_for_status(host, "the faulty member", names_only_the_faulty)
        for host in MEMBERS:
            operator.wait_for_probes(host)
        operator.write(leader)

        # The faulty member may stop indeed, and it may start with the same files.
        members[faulty].stop()
        operator.write(leader)
        members[faulty] = operator.start(faulty)
        wait_until(lambda: "expired at" in members[faulty].output(), "the expiry in the log")
        operator.wait_for_status(leader, "the faulty member", names_only_the_faulty)

        # New files need no restart, and expired ones do not replace them.
        operator.renew(faulty)
        operator.wait_for_health(faulty)
        operator.renew(faulty, ends=-1)
        code, _ = operator.wait_for_status(
            leader,
            "the refused files",
            lambda overview: (
                "keeps the previous ones" in overview["detail"] and overview["healthy"]
            ),
        )
        assert code == 0
        operator.renew(faulty)
        wait_until(lambda: members[faulty].output().count("changed certificate") == 2, "renewal")

        for host in (follower, leader, faulty):
            operator.wait_for_health(host)
            members[host].stop()
            operator.write(other_members(host)[0])
            members[host] = operator.start(host)
        operator.wait_for_health(faulty)
