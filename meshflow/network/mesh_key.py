"""The mesh key: everybody who has it is a member of the mesh, and can run code on every node.

All members share one CURVE key pair, and each proves to the other that it has the secret half. As text, the key is one
word without special characters, so that it can be copied to other hosts:

    meshkey1_ + base64url(secret key of 32 bytes + the first 4 bytes of its SHA-256)

The public half is computed from it. The checksum detects copying errors, so that these are not confused with the key of
another mesh. A fingerprint identifies a key without revealing it.

While the key of a mesh is being changed, its members have several keys; `key_files.py` explains their order.
"""

import base64
import hashlib
from dataclasses import dataclass, field
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.network import curve

_PREFIX = "meshkey1_"
_SECRET_BYTES = 32
_CHECK_BYTES = 4
_FINGERPRINT_BYTES = 4


class BadKey(UsageError):
    """The text or file does not contain a valid mesh key."""


class UnsafeKeyFile(UsageError):
    """Other users of this host may read or change the key file."""

    def __init__(self, path: Path, mode: int) -> None:
        super().__init__(
            f"the key file '{path}' is open to others on this host (mode {mode:04o}); run: chmod 600 '{path}', "
            "and make a new key if they may have read it"
        )


class KeyRequired(UsageError):
    """A node was told to listen on an address for other hosts, but its key was created for this host only."""

    def __init__(self, address: str) -> None:
        super().__init__(
            f"'{address}' can be reached from other hosts, and this mesh has no key to share with them; make one with "
            "'meshflow key make', or name the key file of the mesh to join in mesh.key_file or MESHFLOW_KEY_FILE"
        )


@dataclass(frozen=True, slots=True)
class MeshKey:
    """A CURVE key pair in ZeroMQ's text form (Z85, 40 characters each)."""

    public: str
    secret: str = field(repr=False)

    @property
    def fingerprint(self) -> str:
        """8 hex digits that distinguish this key from others. They are not secret."""
        return hashlib.sha256(self.public.encode("ascii")).digest()[:_FINGERPRINT_BYTES].hex()

    def text(self) -> str:
        """The key as one word, for `parse_key`. It is secret."""
        secret = curve.key_bytes(self.secret)
        return _PREFIX + base64.urlsafe_b64encode(secret + _check_sum(secret)).decode("ascii")


def make_key() -> MeshKey:
    """A new key."""
    public, secret = curve.make_pair()
    return MeshKey(public, secret)


def parse_key(text: str) -> MeshKey:
    """Parse a text from `MeshKey.text`.

    Raises:
        BadKey: the text is not a key, or was not copied completely.
    """
    word = text.strip()
    try:
        data = base64.b64decode(word.removeprefix(_PREFIX), altchars=b"-_", validate=True)
    except ValueError:
        data = b""
    secret = data[:_SECRET_BYTES]
    if not word.startswith(_PREFIX) or len(data) != _SECRET_BYTES + _CHECK_BYTES:
        raise BadKey(f"this is not a mesh key; expected one word that begins with {_PREFIX!r}")
    if data[_SECRET_BYTES:] != _check_sum(secret):
        raise BadKey("this mesh key was not copied correctly: its check sum is wrong; copy it again")
    secret_text = curve.key_text(secret)
    return MeshKey(curve.public_of(secret_text), secret_text)


def _check_sum(secret: bytes) -> bytes:
    return hashlib.sha256(secret).digest()[:_CHECK_BYTES]
