"""The reference of environment variables has those that the code reads, with flags and defaults."""

import os
import re
from collections import defaultdict

import pytest

from harness.pages import ROOT, rows
from harness.pages.source import defined, named_variables
from harness.servers.ports import free_ports
from rafthttp import Node
from rafthttp.cli import COMMANDS, parser_of
from rafthttp.support.variables import VARIABLES

PAGE = "docs/reference/settings.md"
OF_NODES = rows(PAGE, "Members and clients")
OF_COMMANDS = rows(PAGE, "Only the command line")
TABLE = OF_NODES | OF_COMMANDS


@pytest.fixture(autouse=True)
def _nothing_is_set(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith(("RAFTHTTP_", "XDG_STATE_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))


def read_by_a_node():
    """Return these variables, some of whose names the code puts together."""
    names = set()

    class Recorder(dict):
        def get(self, name, default=None):
            names.add(name)
            return default

    defined("NodeSettings")().with_environment(Recorder())
    return names


def settings_of_commands():
    settings = (one for name in COMMANDS for one in parser_of(name)._settings.values())
    return [one for one in settings if one.variable]


def shown(value):
    if isinstance(value, bool):
        return "on" if value else "off"
    return f"`{value}`" if value else "none"


@pytest.mark.slow
def test_the_page_has_exactly_the_variables_that_the_code_reads():
    others = (ROOT / PAGE).read_text("utf-8").partition("## Variables that other programs set")[2]
    documented = [*OF_NODES, *OF_COMMANDS, *re.findall("`([A-Z_]+)`", others)]
    assert sorted(documented) == sorted(named_variables() | read_by_a_node())
    assert read_by_a_node() <= set(OF_NODES)
    assert {name for name in documented if name.startswith("RAFTHTTP_")} == set(VARIABLES)


def test_each_variable_has_exactly_the_flags_that_read_it():
    flags = defaultdict(set)
    for setting in settings_of_commands():
        flags[setting.variable].add(setting.name)
    documented = {name: set(re.findall("`(.+?)`", row[0])) for name, row in TABLE.items() if row[0]}
    assert documented == flags


@pytest.mark.slow
async def test_each_default_is_that_of_the_code(tmp_path):
    node = Node(address=f"127.0.0.1:{free_ports(1)[0]}")
    async with node:
        has_address_as_id = node.id == node.address
    settings = Node().process.settings()
    client = defined("ClientSettings").of(None, None, None, "/raft", None, 1).find_key_file()
    defaults = {
        "MEMBERS": shown(settings.members),
        "ADDRESS": shown(settings.address),
        "ID": "its first address" if has_address_as_id else shown(settings.id),
        "DATA_DIR": shown(settings.data_dir),
        "SECRET_FILE": shown(f"~/{defined('shared_secret_file')().relative_to(tmp_path)}"),
        "CLIENT_KEY_FILE": shown(None if client.has_secrets else client.path),
        **dict.fromkeys(("TLS_CERT", "TLS_KEY", "TLS_CA"), shown(settings.tls)),
        "TRUST": shown(settings.trust),
        "WORKERS": shown(Node().process.host.uses_workers),
        "ROLE": shown(defined("given_role")()),
        "RUN_TASKS": shown(defined("TaskSettings").from_environment().runs_tasks),
        "TASK_STOP_TIMEOUT": shown(defined("TaskSettings").from_environment().stop_seconds),
        "SNAPSHOT_FORK": shown(defined("_is_allowed")()),
        "CLOSE_SILENT_CONNECTIONS": shown(defined("closes_silent_connections")()),
        "LEADS_LAST": shown(defined("is_set_to_lead_last")()),
        "READS_DIR": shown(defined("find_reads_dir")()),
        "ACCEPT_REPLAY": shown(defined("read_accepted_index")()),
        "ACCEPT_DEFAULTS": "all" if defined("is_accepted")("Order.at") else "none",
    }
    assert {name.removeprefix("RAFTHTTP_"): row[1] for name, row in OF_NODES.items()} == defaults


def test_each_default_of_a_flag_is_that_of_its_variable():
    given = {
        (one.variable, one.default) for one in settings_of_commands() if one.default is not None
    }
    defaults = {(name, shown(default)) for name, default in given}
    defaults |= {(name, "none") for name in OF_COMMANDS.keys() - dict(given).keys()}
    assert {(name, row[1]) for name, row in OF_COMMANDS.items()} == defaults
