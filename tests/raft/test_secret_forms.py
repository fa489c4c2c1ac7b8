"""Random words are hidden, and names stay."""

import base64
import random
import uuid

import pytest

from rafthttp.raft.secret_forms import HIDDEN, hide_secrets


@pytest.mark.parametrize("encode", [base64.b16encode, base64.b64encode, base64.urlsafe_b64encode])
def test_random_words_are_hidden(encode):
    generator = random.Random(0)
    for _ in range(200):
        word = encode(generator.randbytes(32)).decode()
        assert hide_secrets(f"cannot read {word}: no") == f"cannot read {HIDDEN}: no"


@pytest.mark.parametrize(
    "name",
    [
        "RAFTHTTP_CLOSE_SILENT_CONNECTIONS",
        "MyApplicationStateMachineForHTTPOrders",
        "shop-0.shop-headless-of-the-production-site.svc.cluster.local:8100",
        "0b5e6c1a-7d7e-4a53-9f0c-2f1d6a9be111",
        "session:q3Zr8KpW1xYb7NcV5mLd0HsT9uJe2GfA4oRi6XwBkEy",
        rf"C:\volumes\{'0f' * 32}\data",
        f"{'0f' * 32}.pem",
        "/usr/SSD1/PROD/EU_WEST/app1/db/n1",
        "1" + "0" * 40,
    ],
)
def test_names_stay(name):
    assert hide_secrets(f"it is {name}") == f"it is {name}"


def test_only_what_was_given_is_hidden_if_that_is_known():
    text = f"{'0F' * 16} is no member; the members are {'1e' * 16}"
    assert hide_secrets(text, f"--to={'0f' * 16}") == text.replace("0F" * 16, HIDDEN)


def test_the_ids_of_clusters_stay_although_they_look_random():
    old, new = (uuid.UUID(bytes=byte * 16, version=4).hex for byte in (b"a", b"z"))
    text = f"a backup of the cluster {old}, and this is {new}"
    assert hide_secrets(text) == text
    assert old not in hide_secrets(f"cannot read {old}")


def test_the_id_of_a_recovered_cluster_stays_although_it_is_no_uuid():
    text = f"this server belongs to the cluster {'0f' * 16}, you to {'1e' * 16}"
    assert hide_secrets(text) == text
    assert "0f" * 16 not in hide_secrets(f"the cluster cannot read {'0f' * 16}")
