"""The guide on testing an application, followed as it is printed."""

import pytest

from harness.pages import block, follow, inline

PAGE = "docs/state/testing.md"
TUTORIAL = "docs/start/fastapi.md"


@pytest.mark.wide
def test_all_tests_of_the_guide_pass_in_one_directory():
    with follow(PAGE) as reader:
        reader.enter("pip install fastapi uvicorn")  # as in the tutorial
        reader.save("seats.py", block(TUTORIAL, "FastAPI()"))
        reader.enter(inline(PAGE, "pip install pytest"))
        reader.save("test_seats.py", block(PAGE, "test_a_booking"))
        reader.run(block(PAGE, "$ pytest"))

        reader.save("conftest.py", block(PAGE, "fresh_state"))
        reader.run(block(PAGE, "$ pytest"))

        reader.save("test_async.py", block(PAGE, "httpx.ASGITransport(app)"))
        reader.run(block(PAGE, "$ pytest -q test_async.py"))

        reader.save("holds.py", block(PAGE, "class Holds"))
        reader.save("test_holds.py", block(PAGE, "with_entry"))
        reader.append("test_holds.py", block(PAGE, "gets_a_reminder"))
        reader.append("test_holds.py", block(PAGE, "await clean_up"))
        reader.run(block(PAGE, "$ pytest -q test_holds.py"))

        reader.enter(inline(PAGE, 'pip install "$HOME/raft-http[dev]"'))
        reader.save("test_cluster.py", block(PAGE, "TestCluster"))
        reader.run("$ pytest -q\n6 passed…\n")
        reader.enter(inline(PAGE, "rafthttp dev"))
