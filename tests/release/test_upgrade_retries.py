"""The previous release and today's code know each other's retries, and refuse other arguments."""

import re

import pytest

from harness.releases.clusters import APPLICATIONS, DIFFERS, TypedCluster

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]


def test_a_key_matches_across_the_upgrade_and_then_across_a_rename(release, today, tmp_path):
    with TypedCluster(tmp_path, module="tickets_server") as desk:
        first, second, last = desk.members

        def add(member, key, text="a"):
            return desk.ask(member, "add", key=key, text=text)

        def add_by_old_client(*calls):
            """Return the answers to a client with the release and the first application."""
            environment = desk.environment(release, first)
            environment |= release.environment(tmp_path, APPLICATIONS)
            output = release.run(environment, "tickets", *calls)
            return re.findall(r"^answer (\S+)$", output, re.MULTILINE)

        desk.start(release)
        desk.start(today, first)
        assert add(last, "old") == 1
        assert add(first, "new") == 2
        for leader in (first, last):  # each release decides once
            desk.lead(leader)
            for member in (first, last):
                assert [add(member, "old"), add(member, "new")] == [1, 2]
                assert [add(member, "old", "b"), add(member, "new", "b")] == ["refused"] * 2
        desk.lead(first)
        desk.start(today, second, last)
        desk.wait_for_upgrade()
        assert [add(last, "old"), add(last, "new"), add(last, "upgraded")] == [1, 2, 3]
        answers = add_by_old_client("old=a", "new=a", "upgraded=a", "upgraded=b", "client=a")
        assert answers == ["1", "2", "3", "refused", "4"]

        desk.edit({"IS_RENAMED = False": "IS_RENAMED = True"})
        desk.start(today, first)
        assert add(first, "renamed") == 5
        assert add(last, "renamed") == 5
        desk.start(today, second, last)
        assert [add(last, "upgraded"), add(last, "client")] == [3, 4]
        assert [add(last, "upgraded", "b"), add(last, "client", "b")] == ["refused"] * 2
        assert add_by_old_client("renamed=a", "renamed=b") == ["5", "refused"]
        assert [desk.read(member)["count"] for member in desk.members] == [5] * 3
        assert desk.log_lines(DIFFERS) == []
