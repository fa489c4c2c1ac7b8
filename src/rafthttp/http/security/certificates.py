"""Read from X.509 certificates when they end, and which authority has signed them.

The module `ssl` shows this only for a peer's certificate that it has accepted, and `cryptography`
is no dependency. Nothing here verifies a signature: OpenSSL alone decides what is trusted.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct

_WARNING_SECONDS_MAX: Final = 30 * 86400
_WARNING_SHARE_MAX: Final = 1 / 6
"""Programs renew a certificate after about two thirds of its life, and need no warning."""

_PEM: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END")

# The tags and object identifiers of RFC 5280 §4.1 and §4.2.1, in DER.
_VERSION: Final = 0xA0
_EXTENSIONS: Final = 0xA3
_UTC_TIME: Final = 0x17
_KEY_IDENTIFIER: Final = 0x80
_STRING_ENCODINGS: Final = {0x0C: "utf-8", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}
_SUBJECT_KEY_IDENTIFIER: Final = bytes.fromhex("551d0e")
_AUTHORITY_KEY_IDENTIFIER: Final = bytes.fromhex("551d23")
_EXTENDED_KEY_USAGE: Final = bytes.fromhex("551d25")
_CLIENT_AUTH: Final = bytes.fromhex("2b06010505070302")

_Name: TypeAlias = tuple[tuple[bytes, bytes], ...]
"""The identifier and the value of each attribute of a name."""


class Validity(Struct, frozen=True):
    """When a certificate begins and ends, in Unix seconds."""

    begins_at: float
    ends_at: float

    @property
    def warns_at(self) -> float:
        """From this time on, a renewal is overdue."""
        life_seconds = self.ends_at - self.begins_at
        return self.ends_at - min(_WARNING_SECONDS_MAX, life_seconds * _WARNING_SHARE_MAX)

    def includes(self, unix_time: float) -> bool:
        """Return whether the certificate is valid at that time."""
        return self.begins_at <= unix_time < self.ends_at


@dataclass(frozen=True, slots=True)
class Certificate:
    """The fields of a certificate that a member needs. Ids are in DER.

    Attributes:
        allows_client: Whether it has the use `clientAuth`, or does not limit its uses.
    """

    der: bytes
    validity: Validity
    subject: _Name
    issuer: _Name
    key_id: bytes | None
    issuer_key_id: bytes | None
    allows_client: bool

    def names_as_issuer(self, other: Certificate) -> bool:
        """Return whether the other has the issuer's name, and its key if both say which."""
        if self.issuer_key_id is not None and other.key_id not in (None, self.issuer_key_id):
            return False
        return self.issuer == other.subject


class _Element(NamedTuple):
    tag: int
    content: bytes


def read_certificates(pem: bytes) -> list[Certificate]:
    """Return the certificates in a file. One that cannot be read is left for OpenSSL to judge."""
    certificates = []
    for encoded in _PEM.findall(pem):
        with suppress(ValueError, IndexError):
            certificates.append(_parse_certificate(base64.b64decode(encoded)))
    return certificates


def find_authorities(
    chain: Sequence[Certificate], trusted: Sequence[Certificate], now: float
) -> list[Certificate]:
    """Return the authorities on whose dates a member depends.

    These are the issuers of the first certificate of `chain`, up to the first trusted one. A file
    may hold other authorities, and earlier copies of a renewed one, whose end does no harm. If no
    trusted authority is among the issuers, the one that lasts longest stands for them all.

    Without `trusted`, only the first issuer counts. The system may trust the next one itself, and
    OpenSSL then ignores the rest of the chain, such as a cross-signature that has expired.
    """

    def lasting(certificate: Certificate) -> tuple[bool, float]:
        return certificate.validity.includes(now), certificate.validity.ends_at

    path = list(chain[:1])
    while path and not path[-1].names_as_issuer(path[-1]):
        issuers = [
            other
            for other in (*trusted, *chain)
            if path[-1].names_as_issuer(other)
            if other not in path
        ]
        if not issuers:
            break
        # Like OpenSSL, prefer a trusted issuer to one in the chain.
        path.append(max(issuers, key=lambda issuer: (issuer in trusted, lasting(issuer))))
        if path[-1] in trusted:
            break
    if trusted and not any(certificate in trusted for certificate in path):
        return [*path[1:], max(trusted, key=lasting)]
    return path[1:] if trusted else path[1:2]


def list_names_of(host: str) -> tuple[str, ...]:
    """Return the names by which a certificate may name a host, in the order to try them.

    A final dot is no part of the name in TLS (RFC 6066 §3), but OpenSSL compares it. Some
    certificates have it nevertheless, because their names were copied from addresses.
    """
    return (host[:-1], host) if host.endswith(".") else (host,)


def _parse_certificate(der: bytes) -> Certificate:
    signed = _children(_children(der)[0].content)[0]
    fields = [field for field in _children(signed.content) if field.tag != _VERSION]
    _, _, issuer, validity, subject, _, *optional = fields
    begins_at, ends_at = map(_parse_time, _children(validity.content))
    extensions = dict(_list_extensions(optional))
    issuer_ids = dict(_children(extensions.get(_AUTHORITY_KEY_IDENTIFIER, b"")))
    uses = [use.content for use in _children(extensions.get(_EXTENDED_KEY_USAGE, b""))]
    return Certificate(
        der,
        Validity(begins_at, ends_at),
        _parse_name(subject),
        _parse_name(issuer),
        key_id=extensions.get(_SUBJECT_KEY_IDENTIFIER),
        issuer_key_id=issuer_ids.get(_KEY_IDENTIFIER),
        allows_client=not uses or _CLIENT_AUTH in uses,
    )


def _list_extensions(fields: Sequence[_Element]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the identifier and the content of each extension that a `Certificate` needs."""
    needed = (_SUBJECT_KEY_IDENTIFIER, _AUTHORITY_KEY_IDENTIFIER, _EXTENDED_KEY_USAGE)
    for field in fields:
        if field.tag == _EXTENSIONS:
            for extension in _children(_children(field.content)[0].content):
                identifier, *_, value = _children(extension.content)
                if identifier.content in needed:
                    yield identifier.content, _children(value.content)[0].content


def _parse_name(name: _Element) -> _Name:
    """Like OpenSSL, ignore the types of strings, the case of ASCII letters, and extra spaces."""
    attributes = []
    for part in _children(name.content):
        for attribute in _children(part.content):
            identifier, value = _children(attribute.content)
            text = value.content.decode(_STRING_ENCODINGS.get(value.tag, "latin-1"))
            attributes.append((identifier.content, b" ".join(text.encode().lower().split())))
    return tuple(attributes)


def _parse_time(element: _Element) -> float:
    text = element.content.decode("ascii")
    if element.tag == _UTC_TIME:
        century = "19" if text >= "50" else "20"
        text = century + text
    return datetime.fromisoformat(f"{text[:8]}T{text[8:]}").timestamp()


def _children(der: bytes) -> list[_Element]:
    """Split bytes into the elements that follow each other in them (X.690 §8.1)."""
    elements = []
    position = 0
    while position < len(der):
        tag = der[position]
        size_bytes = der[position + 1]
        position += 2
        if size_bytes >= 0x80:  # the rest of this byte says how many bytes the size has
            size_end = position + size_bytes - 0x80
            size_bytes = int.from_bytes(der[position:size_end])
            position = size_end
        elements.append(_Element(tag, der[position : position + size_bytes]))
        position += size_bytes
    return elements
