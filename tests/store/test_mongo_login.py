"""What is said when a real server refuses a login, a right or a TLS connection."""

from collections.abc import Iterator
from contextlib import closing

import pymongo
import pytest

from meshflow.errors import MeshflowError, StoreUnavailable
from meshflow.network.mesh_key import make_key
from meshflow.replication.certificates import certificates
from meshflow.store.mongo import MongoStore
from tests.patience import PATIENCE_S
from tests.skips import needs_program
from tests.store.mongod import running_mongod

pytestmark = [pytest.mark.system, needs_program("mongod")]

SECRET = "sesame"


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The form of a URL of a server that wants TLS and a login. Its users are in `admin`."""
    folder = tmp_path_factory.mktemp("login")
    files = certificates(folder, [make_key()])
    certificates(tmp_path_factory.mktemp("other"), [make_key()]).authorities.rename(folder / "other.pem")
    tls = ["--tlsMode", "requireTLS", "--tlsCAFile", str(files.authorities), "--tlsCertificateKeyFile", str(files.own)]
    with running_mongod(folder, "--auth", "--tlsAllowConnectionsWithoutCertificates", *tls) as (port, _):
        form = f"mongodb://{{}}127.0.0.1:{port}/lab?{{}}&tlsAllowInvalidHostnames=true&tlsCAFile={folder}/{{}}"
        for login, user, role in (("", "root", "root"), (f"root:{SECRET}@", "reader", "readAnyDatabase")):
            own = form.format(login, "authSource=admin", files.authorities.name)
            with pymongo.MongoClient(own, timeoutMS=int(1000 * PATIENCE_S)) as client:
                client.admin.command("createUser", user, pwd=SECRET, roles=[role])
        yield form


AUTHORITIES = "store-authorities.pem"


def failure(url: str) -> MeshflowError:
    with pytest.raises(MeshflowError) as raised, closing(MongoStore(url)) as store:
        store.identify()
    assert SECRET not in str(raised.value)
    return raised.value


@pytest.mark.parametrize(
    ("login", "option", "authorities", "words"),
    [
        (f"root:not-{SECRET}@", "authSource=admin", AUTHORITIES, "the user name or the password"),
        (f"root:{SECRET}@", "appName=a", AUTHORITIES, "no such user in the database 'lab'"),
        (f"reader:{SECRET}@", "authSource=admin", AUTHORITIES, "(role readWrite)"),
        ("", "appName=a", AUTHORITIES, "the settings name none"),
        ("", "serverSelectionTimeoutMS=1000", "other.pem", "certificate verify failed"),
        ("", "appName=a", "missing.pem", "a TLS file"),
        ("", "replicaSet=other&serverSelectionTimeoutMS=1000", AUTHORITIES, "the replica set 'other'"),
    ],
)
def test_a_mistake_is_named_and_not_taken_for_an_outage(
    url: str, login: str, option: str, authorities: str, words: str
) -> None:
    problem = failure(url.format(login, option, authorities))
    assert words in str(problem)
    assert not isinstance(problem, StoreUnavailable)


def test_tls_is_named_if_only_the_server_uses_it(url: str) -> None:
    assert "only one side uses TLS" in str(failure(url.partition("?")[0].format("") + "?serverSelectionTimeoutMS=1000"))


def test_a_user_who_may_only_read_can_read_and_export(url: str) -> None:
    with closing(MongoStore(url.format(f"reader:{SECRET}@", "authSource=admin", AUTHORITIES))) as store:
        assert (store.has_document("0" * 24), list(store.export())) == (False, [])
