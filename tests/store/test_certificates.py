"""The files by which the servers of replicas and their clients know each other."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

from meshflow.network.mesh_key import make_key
from meshflow.replication.certificates import certificates


def test_a_certificate_is_not_replaced_by_others_who_ask_at_the_same_time(tmp_path):
    """OpenSSL opens the file twice, and would get a certificate and a private key that do not match."""
    keys, together = [make_key()], Barrier(8)

    def read(_):
        together.wait()
        return certificates(tmp_path, keys).own.read_bytes()

    with ThreadPoolExecutor(8) as threads:
        assert len(set(threads.map(read, range(8)))) == 1
