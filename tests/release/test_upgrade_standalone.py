"""Members without an application, Celery's tasks and beat outlast an upgrade, and going back."""

import itertools
import shlex
import shutil
import signal

import psutil
import pytest

from harness.hosts import is_running
from harness.pages import Terminal, block
from harness.processes import preloads
from harness.releases.clusters import APPLICATIONS, DIFFERS
from harness.releases.library import Library
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import Client
from rafthttp.features.queues import calls
from rafthttp.http.security.secret_files import new_secret, write_secret
from rafthttp.version import VERSION

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

PAGE = "docs/upgrade.md"
FIRST = "10.0.0.1:8100"
SECOND = "10.0.0.1:8102"
THIRD = "10.0.0.1:8101"
SENDS = "this beat now sends"
STANDS_BY = "this beat stands by"


class Site:
    """Members with their default ids and data directories, and the programs that use them."""

    def __init__(self, terminal):
        self.terminal = terminal
        self.members = {}
        self.runs = itertools.count()
        self.secret_file = terminal.directory / "secret"
        write_secret(self.secret_file, new_secret())
        terminal.environment["RAFTHTTP_SECRET_FILE"] = str(self.secret_file)
        terminal.environment["RAFTHTTP_URL"] = terminal.local(FIRST)
        terminal.environment["BROKER"] = terminal.local(f"rafthttp://{FIRST}/shop")
        terminal.environment.pop("PYTHONDONTWRITEBYTECODE", None)

    def spawn(self, library, command):
        path = shlex.quote(f"{library.source}:{APPLICATIONS}")
        words = shlex.join(library.command(*command.split()))
        return self.terminal.start(f"PYTHONPATH={path} {words}")

    def run(self, library, command):
        program = self.spawn(library, command)
        assert program.wait(2 * TIMEOUT_SECONDS) == 0, program.output()
        return program.output()

    def start(self, library, *addresses):
        """Starts or restarts members with the command of the page."""
        command = block(PAGE, "$ rafthttp member").splitlines()[0].removeprefix("$ ")
        for address in addresses:
            if address in self.members:
                self.members[address].stop()
            self.members[address] = self.spawn(library, command.replace(FIRST, address))
        for address in addresses:
            self.members[address].wait_for("URL for your settings")
        self.terminal.ready(*addresses)

    def kill(self, address):
        """Ends both processes of a member, which so takes no snapshot."""
        supervisor = psutil.Process(self.members[address].pid)
        (member,) = supervisor.children()
        supervisor.suspend()
        member.kill()
        self.members[address].stop(signal.SIGKILL)
        wait_until(lambda: not is_running(member.pid), "the member has ended")

    def work(self, library):
        """Runs the waiting tasks, checks all earlier results and keys, and leaves more of each."""
        earlier_runs = next(self.runs)
        environment = self.terminal.environment | {
            "PYTHONPATH": f"{library.source}:{APPLICATIONS}",
            "RAFTHTTP_MEMBERS": self.terminal.local(FIRST),
        }
        library.run(environment, "celery_client", str(earlier_runs), preloaded=preloads.CELERY)
        library.run(environment, "cache_client", str(earlier_runs))

    def hold(self, library):
        self.run(library, "rafthttp release hold")

    def status(self):
        return self.terminal.run(block(PAGE, "$ rafthttp status"))

    def start_beat(self, library, logs):
        beat = self.spawn(library, "celery -A periodic beat -l info")
        beat.wait_for(logs)
        return beat

    def check_beat_goes_on(self):
        """The frequent task is sent again and again, and the daily one never again."""
        address = self.terminal.local(FIRST)
        with Client(address, timeout=TIMEOUT_SECONDS, key_file=self.secret_file) as client:

            def count(queue):
                queues = client.internals.ask(calls.read_stats(None))
                return sum(stats.waiting for stats in queues if stats.name.endswith(queue))

            before = count("often")
            wait_until(lambda: count("often") > before + 1, "beat sends more tasks")
            assert count("daily") == 1


@pytest.fixture
def site(tmp_path):
    with Terminal(tmp_path) as terminal:
        yield Site(terminal)
        for server in reversed(terminal.servers):  # beats before their member
            server.stop()
        assert [server.log for server in terminal.servers if DIFFERS in server.output()] == []


def test_each_version_opens_the_log_of_the_other_under_a_hold(release, today, site):
    site.start(release, FIRST)
    site.work(release)
    site.hold(release)
    for library in (today, release):
        site.kill(FIRST)
        site.start(library, FIRST)
        site.work(library)


def test_tasks_wait_through_a_rolling_upgrade_and_the_way_back(release, today, site):
    def restart(library, *addresses):
        site.start(library, *addresses)
        site.terminal.healthy(3, "secret")

    site.terminal.run(f"$ export RAFTHTTP_MEMBERS={FIRST},{SECOND},{THIRD}\n")
    restart(release, FIRST, SECOND, THIRD)
    site.work(release)
    site.hold(release)
    for old, new in ((release, today), (today, release)):
        restart(new, FIRST)  # it hands the leadership to an old member
        site.work(old)
        restart(new, SECOND)
        restart(new, THIRD)
        site.work(new)
        assert (VERSION in site.status()) == (new is today)


def test_a_running_command_of_the_release_starts_todays_member(
    release, today, install_today, site, tmp_path
):
    installed = Library("installed", tmp_path / "site-packages")
    shutil.copytree(release.source, installed.source)
    site.start(installed, FIRST)
    site.work(release)
    assert VERSION not in site.status()
    install_today(installed.source)
    site.run(today, f"rafthttp reload {site.members[FIRST].pid}")
    site.work(today)
    assert VERSION in site.status()


def test_beats_of_both_versions_take_turns_and_keep_the_last_runs(release, today, site):
    site.start(release, FIRST)
    site.hold(release)
    sender = site.start_beat(release, SENDS)
    site.check_beat_goes_on()
    for library in (today, release):
        successor = site.start_beat(library, STANDS_BY)
        site.start(library, FIRST)
        site.check_beat_goes_on()
        sender.stop()
        successor.wait_for(SENDS)
        site.check_beat_goes_on()
        sender = successor
