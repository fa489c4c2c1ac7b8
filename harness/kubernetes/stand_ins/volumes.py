"""The directories that a kubelet prepares for the volumes of a pod."""

import base64
import os
import stat
from pathlib import Path

from harness.kubernetes.stand_ins.api import Api, Object
from harness.kubernetes.stand_ins.provisioner import directory_of

_GROUP_ACCESS = stat.S_ISGID | 0o770


def read_data(api: Api, kind: str, namespace: str, name: str) -> dict[str, bytes] | None:
    """Return the values of a Secret or a ConfigMap, if it exists."""
    if not (item := api.find(kind, namespace, name)):
        return None
    decode = base64.b64decode if kind == "secrets" else str.encode
    return {key: decode(value) for key, value in item.get("data", {}).items()}


class PodVolumes:
    """Claims, empty directories, Secrets, ConfigMaps, and the token of the pod's account."""

    def __init__(self, pod: Object, api: Api, parent: Path) -> None:
        self._api = api
        self._parent = parent
        self._namespace = pod["metadata"]["namespace"]
        self._account = pod["spec"]["serviceAccountName"]
        self._volumes = pod["spec"].get("volumes", ())
        self._security = pod["spec"].get("securityContext", {})
        self._group = self._security.get("fsGroup")
        self._written: dict[Path, dict[str, bytes]] = {}
        self.directories: dict[str, Path] = {}

    def update(self) -> bool:
        """Prepare the volumes, renew changed files, and return whether none is missing."""
        for volume in self._volumes:
            if directory := self._prepare(volume):
                self.directories[volume["name"]] = directory
        return len(self.directories) == len(self._volumes)

    def _prepare(self, volume: Object) -> Path | None:
        directory = self._parent / volume["name"]
        if source := volume.get("secret"):
            return self._copy_data(directory, "secrets", source["secretName"], source)
        if source := volume.get("configMap"):
            return self._copy_data(directory, "configmaps", source["name"], source)
        if volume["name"] in self.directories:
            return self.directories[volume["name"]]
        if source := volume.get("persistentVolumeClaim"):
            return self._attach(source["claimName"])
        if volume["name"].startswith("kube-api-access-"):
            return self._write_account(directory, volume["projected"]["defaultMode"])
        if "emptyDir" not in volume:
            raise NotImplementedError(f"the stand-ins lack this kind of volume: {volume}")
        directory.mkdir(parents=True)
        directory.chmod(0o777)
        self._give_to_group(directory)
        return directory

    def _attach(self, claim_name: str) -> Path | None:
        claim = self._api.find("persistentvolumeclaims", self._namespace, claim_name)
        if not claim or not claim["spec"].get("volumeName"):
            return None
        directory = directory_of(claim["spec"]["volumeName"])
        root = directory.stat()
        fits = root.st_gid == self._group and root.st_mode & _GROUP_ACCESS == _GROUP_ACCESS
        if not (fits and self._security.get("fsGroupChangePolicy") == "OnRootMismatch"):
            self._give_to_group(directory)
        return directory

    def _give_to_group(self, directory: Path) -> None:
        if self._group is None:
            return
        for path in (directory, *directory.rglob("*")):
            os.chown(path, -1, self._group, follow_symlinks=False)
            if not path.is_symlink():
                path.chmod(path.stat().st_mode | (_GROUP_ACCESS if path.is_dir() else 0o660))

    def _copy_data(self, directory: Path, kind: str, name: str, source: Object) -> Path | None:
        data = read_data(self._api, kind, self._namespace, name)
        if data is None:
            return None
        paths = {item["key"]: item["path"] for item in source.get("items", ())}
        if not paths.keys() <= data.keys():
            return None
        files = {path: data[key] for key, path in paths.items()} if paths else data
        return self._write_files(directory, files, source["defaultMode"])

    def _write_account(self, directory: Path, mode: int) -> Path | None:
        files = read_data(self._api, "configmaps", self._namespace, "kube-root-ca.crt")
        path = f"/api/v1/namespaces/{self._namespace}/serviceaccounts/{self._account}/token"
        if not files or not (answer := self._api.send("POST", path, {"spec": {}})):
            return None
        files["token"] = answer["status"]["token"].encode()
        files["namespace"] = self._namespace.encode()
        return self._write_files(directory, files, mode)

    def _write_files(self, directory: Path, files: dict[str, bytes], mode: int) -> Path:
        if files != self._written.get(directory):
            directory.mkdir(parents=True, exist_ok=True)
            for path, content in files.items():
                draft = directory / "..draft"
                draft.write_bytes(content)
                os.chown(draft, 0, self._group or 0)
                draft.chmod(mode | (0o440 if self._group else 0))
                draft.replace(directory / path)
            self._written[directory] = files
        return directory
