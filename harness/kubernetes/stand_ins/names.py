"""The stand-in for CoreDNS: the names of Services, and of the pods of a headless Service."""

import re
import socket
import struct
import time

from harness.kubernetes.stand_ins.api import Api
from harness.kubernetes.stand_ins.network import Network

DOMAIN = "cluster.local"
# CoreDNS's default for these names. It also keeps the answer that a name is unknown.
_CACHE_SECONDS = 5
_NAME = re.compile(rf"(?:([^.]+)\.)?([^.]+)\.([^.]+)\.svc\.{re.escape(DOMAIN)}")

# RFC 1035 §4.1
_HEADER_BYTES = 12
_DATAGRAM_BYTES_MAX = 512
_ANSWER_FLAGS = 0x8580
_UNKNOWN_NAME = 3
_POINTER_TO_QUESTION = 0xC000 | _HEADER_BYTES
_INTERNET_CLASS = 1
_RECORD_TYPES = {socket.AF_INET: 1, socket.AF_INET6: 28}


class NameServer:
    """Answers over UDP at the gateway's address."""

    def __init__(self, api: Api, network: Network) -> None:
        self._api = api
        self._network = network
        self._cache: dict[str, tuple[float, list[str]]] = {}

    def serve(self) -> None:
        """Answer for ever."""
        with socket.socket(self._network.family, socket.SOCK_DGRAM) as server:
            server.bind((self._network.gateway, 53))
            while True:
                query, sender = server.recvfrom(_DATAGRAM_BYTES_MAX)
                server.sendto(self._answer(query), sender)

    def _answer(self, query: bytes) -> bytes:
        labels = []
        position = _HEADER_BYTES
        while length := query[position]:
            labels.append(query[position + 1 : position + 1 + length].decode().lower())
            position += 1 + length
        (record_type,) = struct.unpack_from(">H", query, position + 1)
        question = query[_HEADER_BYTES : position + 5]
        addresses = self._resolve_with_cache(".".join(labels))
        flags = _ANSWER_FLAGS if addresses else _ANSWER_FLAGS | _UNKNOWN_NAME
        records = []
        if record_type == _RECORD_TYPES[self._network.family]:
            for address in addresses:
                packed = socket.inet_pton(self._network.family, address)
                fields = (_POINTER_TO_QUESTION, record_type, _INTERNET_CLASS, _CACHE_SECONDS)
                records.append(struct.pack(">3HIH", *fields, len(packed)) + packed)
        header = query[:2] + struct.pack(">5H", flags, 1, len(records), 0, 0)
        return header + question + b"".join(records)

    def _resolve_with_cache(self, name: str) -> list[str]:
        expiry, addresses = self._cache.get(name, (0.0, []))
        if time.monotonic() >= expiry:
            addresses = self._resolve(name)
            self._cache[name] = (time.monotonic() + _CACHE_SECONDS, addresses)
        return addresses

    def _resolve(self, name: str) -> list[str]:
        if not (match := _NAME.fullmatch(name)):
            return []
        hostname, service_name, namespace = match.groups()
        if not (service := self._api.find("services", namespace, service_name)):
            return []
        if service["spec"]["clusterIP"] != "None":
            return [] if hostname else [service["spec"]["clusterIP"]]
        return [
            endpoint["addresses"][0]
            for endpoint, _ in self._api.ready_endpoints(namespace, service_name)
            if hostname in (None, endpoint.get("hostname"))
        ]
