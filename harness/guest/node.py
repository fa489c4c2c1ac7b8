"""Add to the guest's disk what node.sh needs for a real kubelet: programs, keys and images.

The guest has no network, so the images are made here, of one layer: Debian, conda-forge's Python,
the guide's /opt/rafthttp, and Debian's nginx.
"""

import hashlib
import io
import json
import shutil
import tarfile
from collections.abc import Mapping
from pathlib import Path

import trustme

from harness.guest.system import run
from harness.pages.markdown import ROOT

_PREFIX = ROOT / "build/guest/kubernetes"
_PACKAGES = (
    *(f"kubernetes-{part}=1.34" for part in ("server", "client", "node")),
    *("etcd", "kubernetes-helm=4", "cni-plugins", "coredns"),
)
_PROGRAMS = (
    *("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"),
    *("kubelet", "kube-proxy", "coredns", "kubectl", "helm"),
)
_NETWORK_PLUGINS = ("bridge", "host-local", "loopback")
_ADDRESSES_OF_API = ("10.0.0.1", "10.2.0.1")  # see node.sh

# Like the image that the manifest for gunicorn names, it writes only to /tmp.
_NGINX_CONFIGURATION = """
pid /tmp/nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path /tmp/body;
    proxy_temp_path /tmp/proxy;
    fastcgi_temp_path /tmp/fastcgi;
    uwsgi_temp_path /tmp/uwsgi;
    scgi_temp_path /tmp/scgi;
    include /etc/nginx/conf.d/*.conf;
}
"""
_NGINX = {"Cmd": ["nginx", "-e", "stderr", "-g", "daemon off;"], "StopSignal": "SIGQUIT"}
_SETTINGS_BY_IMAGE = {
    "registry.example.com/pause:1": {"Cmd": ["sleep", "infinity"], "User": "65535"},
    "nginxinc/nginx-unprivileged:stable": _NGINX,
    "registry.example.com/rafthttp:1": {},
    "registry.example.com/rafthttp:2": {},
    "registry.example.com/shop:1": {},
    "registry.example.com/theatre:1": {},
}


def add_node(system: Path, application: Path, variables: Mapping[str, str]) -> None:
    """Write /kubernetes and the programs into the guest's tree.

    Args:
        system: The root of that tree.
        application: This directory becomes the working directory of all images.
        variables: All images have these.
    """
    if not all((_PREFIX / "bin" / name).exists() for name in _PROGRAMS):
        shutil.rmtree(_PREFIX, ignore_errors=True)
        create = ("micromamba", "create", "--yes", "--quiet", "--prefix", _PREFIX)
        run(*create, "--override-channels", "-c", "conda-forge", *_PACKAGES)
    for name in _PROGRAMS:
        shutil.copy(_PREFIX / "bin" / name, system / "usr/local/bin")
    directory = system / "kubernetes"
    (directory / "cni").mkdir(parents=True)
    for name in _NETWORK_PLUGINS:
        shutil.copy(_PREFIX / "lib/cni" / name, directory / "cni")

    authority = trustme.CA()
    certificate = authority.issue_cert(*_ADDRESSES_OF_API)
    authority.cert_pem.write_to_path(directory / "ca.crt")
    certificate.cert_chain_pems[0].write_to_path(directory / "server.crt")
    certificate.private_key_pem.write_to_path(directory / "server.key")

    layer = _write_layer(system, application)
    _write_images(directory / "images.tar", layer, variables)


def _write_layer(system: Path, application: Path) -> Path:
    layer = system.with_name("layer.tar")
    shutil.copy(system / "python.tar", layer)
    with tarfile.open(layer, "a") as archive:
        for path in ("opt/rafthttp", "usr/sbin/nginx"):
            archive.add(system / path, path)
        archive.add(application, "app")
        _add_file(archive, "etc/nginx/nginx.conf", _NGINX_CONFIGURATION.encode())
    return layer


def _write_images(path: Path, layer: Path, variables: Mapping[str, str]) -> None:
    """Write all images in the format of `docker save`."""
    with layer.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    variables = {"PATH": "/opt/rafthttp/bin:/usr/sbin:/usr/bin", **variables}
    common = {"WorkingDir": "/app", "Env": [f"{name}={text}" for name, text in variables.items()]}
    manifest = []
    with tarfile.open(path, "w") as archive:
        archive.add(layer, layer.name)
        for number, (name, settings) in enumerate(_SETTINGS_BY_IMAGE.items()):
            configuration = {
                "architecture": "amd64",
                "os": "linux",
                "config": common | settings,
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
            }
            _add_file(archive, f"{number}.json", json.dumps(configuration).encode())
            manifest.append(
                {"Config": f"{number}.json", "RepoTags": [name], "Layers": [layer.name]}
            )
        _add_file(archive, "manifest.json", json.dumps(manifest).encode())


def _add_file(archive: tarfile.TarFile, name: str, data: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(data)
    archive.addfile(entry, io.BytesIO(data))
