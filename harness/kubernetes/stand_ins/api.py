"""The stand-ins' client for the API server, with a copy of the objects that they act on."""

import json
import ssl
from collections.abc import Iterator
from typing import Any

import httpx

from harness.kubernetes.stand_ins.running import note, spawn

Object = dict[str, Any]

_WATCHED = {
    "nodes": "/api/v1",
    "pods": "/api/v1",
    "services": "/api/v1",
    "secrets": "/api/v1",
    "configmaps": "/api/v1",
    "persistentvolumeclaims": "/api/v1",
    "persistentvolumes": "/api/v1",
    "endpointslices": "/apis/discovery.k8s.io/v1",
}
_TIMEOUT_SECONDS = 120


def _key_of(item: Object) -> tuple[str | None, str]:
    return item["metadata"].get("namespace"), item["metadata"]["name"]


class Api:
    """Sends requests as an administrator."""

    def __init__(self, url: str, token: str, context: ssl.SSLContext) -> None:
        self._client = httpx.Client(
            base_url=url,
            headers={"Authorization": f"Bearer {token}"},
            verify=context,
            timeout=_TIMEOUT_SECONDS,
            trust_env=False,
        )
        self._objects: dict[str, dict[tuple[str | None, str], Object]] = {
            kind: {} for kind in _WATCHED
        }

    def answers(self, path: str) -> bool:
        """Return whether the server runs, and has this path."""
        try:
            return self._client.get(path).is_success
        except httpx.TransportError:
            return False

    def send(self, method: str, path: str, body: Object | None = None) -> Object | None:
        """Change an object, and return it. Return None if it is gone, or another has its name."""
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Content-Type": f"application/{kind}"}
        answer = self._client.request(method, path, json=body, headers=headers)
        # A patch with the uid of a pod is invalid for its successor of the same name.
        is_replaced = answer.status_code == 422 and "metadata.uid" in answer.text
        is_outdated = answer.status_code in (404, 409) or is_replaced
        assert answer.is_success or is_outdated, f"{method} {path}: {answer.text}"
        return answer.json() if answer.is_success else None

    def start_watching(self) -> None:
        """Keep the results of `every` and `find` up to date."""
        for kind, prefix in _WATCHED.items():
            spawn(self._watch, kind, f"{prefix}/{kind}")

    def every(self, kind: str) -> list[Object]:
        """Return all objects of a kind."""
        return list(self._objects[kind].values())

    def find(self, kind: str, namespace: str | None, name: str) -> Object | None:
        """Return an object, if it exists."""
        return self._objects[kind].get((namespace, name))

    def ready_endpoints(
        self, namespace: str, service: str
    ) -> Iterator[tuple[Object, list[Object]]]:
        """Yield each endpoint that a Service publishes, with its ports."""
        for part in self.every("endpointslices"):
            owner = part["metadata"].get("labels", {}).get("kubernetes.io/service-name")
            if (part["metadata"]["namespace"], owner) == (namespace, service):
                for endpoint in part.get("endpoints") or ():
                    if endpoint["conditions"].get("ready"):
                        yield endpoint, part.get("ports") or []

    def _watch(self, kind: str, path: str) -> None:
        while True:
            listed = self._client.get(path).raise_for_status().json()
            known = {_key_of(item): item for item in listed["items"]}
            self._objects[kind] = known
            query = {"watch": "1", "resourceVersion": listed["metadata"]["resourceVersion"]}
            with self._client.stream("GET", path, params=query, timeout=None) as events:
                for event in map(json.loads, events.raise_for_status().iter_lines()):
                    if event["type"] == "ERROR":
                        note(f"the watch of {kind} begins again: {event['object']['message']}")
                        break
                    if event["type"] == "DELETED":
                        known.pop(_key_of(event["object"]), None)
                    else:
                        known[_key_of(event["object"])] = event["object"]
