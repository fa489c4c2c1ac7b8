"""Whatever shows Celery's settings has the two without which Celery drops a killed task."""

import re
from itertools import chain

import pytest

from harness.pages import ROOT, blocks

NEEDED = ("task_acks_late", "task_reject_on_worker_lost")
NAMES_THE_BROKER = re.compile(r'(?i)broker_(transport|url)\b|broker="rafthttp|task_acks_late')
SETS_THE_BROKER = re.compile(
    r'(?i)broker_transport"?\s*[=:]|broker="rafthttp|task_acks_late"?\s*[=:]'
)
# These describe earlier releases and decisions.
HISTORY = ("docs/adr/", "docs/how-to/operating/upgrade")


def read_files(*patterns):
    paths = chain.from_iterable(map(ROOT.glob, patterns))
    names = sorted(str(path.relative_to(ROOT)) for path in paths if path.is_file())
    return {
        name: (ROOT / name).read_text("utf-8") for name in names if not name.startswith(HISTORY)
    }


def test_the_guarantees_need_these_settings():
    text = (ROOT / "docs/explanation/guarantees.md").read_text("utf-8")
    (sentence,) = re.findall(r"Celery needs (`.*?) for this", text)
    assert tuple(re.findall(r"`(\w+)`", sentence)) == NEEDED


@pytest.mark.slow
def test_code_that_chooses_the_broker_turns_both_settings_on():
    codes = read_files("examples/**/*.py", "src/**/*.py")
    for page, text in read_files("README.md", "docs/**/*.md").items():
        table_rows = re.findall(r"(?m)^\|.*", text)
        for number, code in enumerate(blocks(page) + table_rows):
            codes[f"{page}, block or row {number}"] = code
    settings = {name: code for name, code in codes.items() if SETS_THE_BROKER.search(code)}
    assert any(name.startswith("README.md") for name in settings)
    incomplete = [
        f"{name} lacks {setting}"
        for name, code in settings.items()
        for setting in NEEDED
        if not re.search(rf'(?i){setting}"?\s*[=:] ?true', code)
    ]
    assert not incomplete, "\n".join(incomplete)


def test_a_page_or_a_deployment_that_names_the_broker_names_both_settings():
    texts = read_files("README.md", "docs/**/*.md", "deploy/**/*")
    starts_a_worker = re.compile(r"celery,? --app,? \w+,? worker")
    settings = {
        name: text.lower()
        for name, text in texts.items()
        if (NAMES_THE_BROKER.search(text) or starts_a_worker.search(text))
        and not name.startswith("deploy/helm/templates/")  # users read values.yaml
    }
    assert "deploy/celery/compose.yaml" in settings
    incomplete = [
        f"{name} lacks {setting}"
        for name, text in settings.items()
        for setting in NEEDED
        if setting not in text
    ]
    assert not incomplete, "\n".join(incomplete)
