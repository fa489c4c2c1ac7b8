"""What the releases up to 0.12 can store, and their further scenes."""

from __future__ import annotations

from typing import Final

from harness.archives.scenes import SCENES, Scene, Step

COMMITS: Final = {
    "0.2": "298b5b0299303c5b01066e11c61b884b7cc24ae1",
    "0.3": "222706da52933751deb05a08ed2649458bbd2bbf",
    "0.6": "925f31c10a915deff472d84b43329dd8dff64662",
    "0.7": "a60ec48d9296fb28c86916bdbb987853879c970f",
    "0.8": "f7943d2c0e0440e5279ee30e5cedb6b7efecb329",
    "0.9": "eb77ebae1e77bdb8f6b70400444f9769c7bcbe85",
    "0.10": "6b010e68d9992339300d190ce311d2f96dfbcad0",
    "0.11": "a223bc17bb929edfbfcd3382a7a7df8e9c1407d2",
    "0.12": "34c1705d8db2cb63bd59015ec22621e65d106e8a",
}

_PARTS_SINCE: Final = {
    "cache": 3,
    "django": 3,
    "expiry": 3,
    "containers": 3,
    "tasks": 6,
    "beat": 7,
    "revocations": 8,
    "converters": 10,
}
_SCENES_SINCE: Final = {
    "full_stores": 6,
    "traffic": 6,
    "standalone": 7,
    "on_disk": 8,
    "migrated": 9,
    "crash_then_new_class": 9,
    "pending_under_a_hold": 9,
    "activation_in_the_log": 9,
    "active_with_tasks_from_before": 9,
    "paused": 11,
}


def _parts_of(scene: Scene, minor: int) -> tuple[str, ...]:
    return tuple(part for part in scene.parts if _PARTS_SINCE.get(part, 0) <= minor)


def _continued(minor: int, *last_actions: str) -> Scene:
    first = Step((",".join(["write_first", "snapshot", *last_actions]),), release=f"0.{minor}")
    return Scene("shop", _parts_of(SCENES["shop"], minor), (first, Step(("write_second",))))


_SUBCLASS: Final = "write_first,snapshot,write_second"
_FURTHER: Final = {
    "0.2": {
        "subclass": Scene("lenient", (), (Step((f"{_SUBCLASS},write_review",)),)),
        "drifted": Scene("theatre", (), (Step(("write",)),), has_backup=False),
        "odd": Scene("lenient", (), (Step(("write_odd,snapshot,write_odd",)),), has_backup=False),
    },
    "0.6": {"carts": Scene("carts", (), (Step(("write",)),), has_backup=False)},
    "0.9": {
        "pending_under_a_hold": Scene(
            "prices",
            ("euros",),
            (Step(("order_in_cents", "hold"), ("euros",)), Step(("order_before_migration",))),
            has_backup=False,
            reading="activate,read",
        )
    },
    "0.12": {
        "held_since_0.8": _continued(8, "hold"),
        "held_since_0.11": _continued(11, "hold"),
        "subclass_since_0.2": Scene(
            "lenient",
            (),
            (Step((_SUBCLASS,), release="0.2"), Step(("wait_for_format_3,snapshot,write_third",))),
        ),
    },
}


def scenes_of(release: str) -> dict[str, Scene]:
    """Return the scenes that a release can write, with the parts that it has."""
    minor = int(release.removeprefix("0."))
    scenes = {
        name: scene._replace(parts=_parts_of(scene, minor))
        for name, scene in SCENES.items()
        if _SCENES_SINCE.get(name, 0) <= minor and (name != "three_members" or minor in (2, 11, 12))
    }
    return scenes | _FURTHER.get(release, {})
