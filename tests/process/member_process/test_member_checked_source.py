"""The operator of a web server sees which command is refused, and a reload then ends nothing."""

from harness.hosts import Hosts, gunicorn, supervised

APPEND = "        self.writes.append(text)\n"
LATE_CHECK = f"{APPEND}        if len(text) > 30:\n            raise ValueError('too long')\n"
REFUSAL = "the command Ledger.write() can raise after its change"
DECLARATION = "    def write("


def test_a_reload_is_refused_until_the_command_is_trusted(tmp_path):
    with Hosts(tmp_path, supervised(gunicorn(workers=1)), size=1, starts=False) as (host,):
        (host.code / "manage.py").unlink()
        host.start()
        host.wait_ready()
        host.write("ann")
        processes = host.member(), host.workers()
        host.edit("shared.py", APPEND, LATE_CHECK)

        refused = host.run("-m", "rafthttp", "reload", str(host.master))

        assert refused.returncode == 1
        assert REFUSAL in refused.stderr
        assert "trusted=True" in refused.stderr
        assert (host.member(), host.workers()) == processes
        host.edit("shared.py", f"@command\n{DECLARATION}", f"@command(trusted=True)\n{DECLARATION}")
        assert host.run("-m", "rafthttp", "reload", str(host.master)).returncode == 0
        host.wait_ready()
        assert host.read() == ["ann"]


def test_a_refusal_that_is_too_long_for_a_report_is_printed_whole(tmp_path):
    command = (
        "    @command\n    def now{}(self):\n        import time\n        return time.time()\n\n"
    )
    first = f"    @command\n{DECLARATION}"
    with Hosts(tmp_path, supervised(gunicorn(workers=1)), size=1, starts=False) as (host,):
        host.edit("shared.py", first, "".join(map(command.format, range(10, 50))) + first)
        host.start()

        host.wait_for_output("Ledger.now49() uses")  # the last of 40
