"""The certificates by which servers and nodes know each other. They follow from the mesh key.

Every host derives the same authority from a key, and issues its own certificate. MongoDB takes all certificates with
the same organization for members of its cluster, so there are no users and no passwords. While the mesh has two keys,
both authorities are trusted.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from meshflow.network.mesh_key import MeshKey
from meshflow.system.durable_files import replace_file
from meshflow.system.platforms import fcntl

_PURPOSE = b"meshflow store authority 1"
_PEM = serialization.Encoding.PEM

_SINCE, _UNTIL = datetime(2000, 1, 1, tzinfo=UTC), datetime(2200, 1, 1, tzinfo=UTC)
"""They hold whatever the clocks say. A change of the key revokes them."""


class Certificates(NamedTuple):
    """The files of a host."""

    authorities: Path
    own: Path
    """Its certificate and its private key."""

    @property
    def client_options(self) -> dict[str, object]:
        """The options of pymongo. Hosts are known by their key, not by their names."""
        files = {"tlsCAFile": str(self.authorities), "tlsCertificateKeyFile": str(self.own)}
        return {"tls": True, **files, "tlsAllowInvalidHostnames": True, "authMechanism": "MONGODB-X509"}


def certificates(state: Path, keys: Sequence[MeshKey]) -> Certificates:
    """The files for these keys in a state folder. They are written if they are missing, or of other keys.

    Raises:
        OSError: they cannot be written.
    """
    files = Certificates(state / "store-authorities.pem", state / "store-host.pem")
    label = f"For the keys {' '.join(key.fingerprint for key in keys)}\n".encode()
    if _are_current(files, label):
        return files
    with _locked(state):  # A second writer would replace the private key while the first one loads the certificate.
        if not _are_current(files, label):
            _write(files, label, keys)
    return files


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        with suppress(OSError):  # Network file systems lock no folders.
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _are_current(files: Certificates, label: bytes) -> bool:
    return all(path.exists() and path.read_bytes().startswith(label) for path in files)


def _write(files: Certificates, label: bytes, keys: Sequence[MeshKey]) -> None:
    authorities = (_certificate(key, _authority(key), is_authority=True) for key in keys)
    replace_file(files.authorities, label + b"".join(authorities))
    own = ec.generate_private_key(ec.SECP256R1())
    secret = own.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    replace_file(files.own, label + _certificate(keys[0], own, is_authority=False) + secret)


def _authority(key: MeshKey) -> ec.EllipticCurvePrivateKey:
    # With 31 bytes, the number is below the order of the curve.
    secret = HKDF(hashes.SHA256(), 31, None, _PURPOSE).derive(key.secret.encode("ascii"))
    return ec.derive_private_key(int.from_bytes(secret) + 1, ec.SECP256R1())


def _certificate(key: MeshKey, holder: ec.EllipticCurvePrivateKey, *, is_authority: bool) -> bytes:
    signer, issuer = _authority(key), x509.Name.from_rfc4514_string(f"CN=mesh key {key.fingerprint}")
    subject = issuer if is_authority else x509.Name.from_rfc4514_string("CN=host,OU=store,O=MeshFlow")
    usage = x509.KeyUsage(True, False, False, False, False, is_authority, is_authority, False, False)
    builder = (
        x509.CertificateBuilder(issuer, subject, holder.public_key(), x509.random_serial_number(), _SINCE, _UNTIL)
        .add_extension(x509.BasicConstraints(is_authority, None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(holder.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
    return builder.sign(signer, hashes.SHA256()).public_bytes(_PEM)
