"""The stand-in for a driver of volumes: the default storage class gives each claim a directory."""

import time
from pathlib import Path

from harness.kubernetes.places import MEMORY
from harness.kubernetes.stand_ins.api import Api, Object
from harness.kubernetes.stand_ins.running import TICK_SECONDS, note

_NAME = "stand-in.example.com/directory"
_STORAGE_CLASS = {
    "metadata": {
        "name": "standard",
        "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
    },
    "provisioner": _NAME,
    "volumeBindingMode": "WaitForFirstConsumer",
}


def directory_of(volume_name: str) -> Path:
    """Return where the files of a PersistentVolume are."""
    return MEMORY / "volumes" / volume_name


class Provisioner:
    """Creates a volume once the scheduler has chosen a node, and deletes it with its claim."""

    def __init__(self, api: Api, has_local_volumes: bool) -> None:
        self._api = api
        self._has_local_volumes = has_local_volumes

    def serve(self) -> None:
        """Follow the claims for ever."""
        self._api.send("POST", "/apis/storage.k8s.io/v1/storageclasses", _STORAGE_CLASS)
        while True:
            for claim in self._api.every("persistentvolumeclaims"):
                self._create_if_needed(claim)
            for volume in self._api.every("persistentvolumes"):
                self._delete_if_released(volume)
            time.sleep(TICK_SECONDS)

    def _create_if_needed(self, claim: Object) -> None:
        metadata = claim["metadata"]
        node = metadata.get("annotations", {}).get("volume.kubernetes.io/selected-node")
        name = f"pvc-{metadata['uid']}"
        if not node or claim["spec"].get("volumeName") or directory_of(name).exists():
            return
        # As on a new file system of ext4.
        (directory_of(name) / "lost+found").mkdir(0o700, parents=True)
        spec = {
            "capacity": claim["spec"]["resources"]["requests"],
            "accessModes": claim["spec"]["accessModes"],
            "storageClassName": claim["spec"]["storageClassName"],
            "persistentVolumeReclaimPolicy": "Delete",
            "hostPath": {"path": str(directory_of(name))},
            "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
        }
        if self._has_local_volumes:
            on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
            terms = [{"matchExpressions": [on_node]}]
            spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": terms}}
        annotations = {"pv.kubernetes.io/provisioned-by": _NAME}
        volume = {"metadata": {"name": name, "annotations": annotations}, "spec": spec}
        self._api.send("POST", "/api/v1/persistentvolumes", volume)
        note(f"{metadata['namespace']}/{metadata['name']} gets an empty volume")

    def _delete_if_released(self, volume: Object) -> None:
        # Its files stay until the cluster ends: a pod that was deleted by force may still write.
        metadata = volume["metadata"]
        if volume["status"].get("phase") == "Released" and "deletionTimestamp" not in metadata:
            self._api.send("DELETE", f"/api/v1/persistentvolumes/{metadata['name']}")
