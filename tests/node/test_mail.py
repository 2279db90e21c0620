"""Notices by mail, with TLS and a login, to a real server on the loopback."""

import asyncio
import ipaddress
import ssl
from datetime import UTC, datetime, timedelta
from email import message_from_bytes, policy
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from aiosmtpd.smtp import SMTP, AuthResult
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from meshflow.core.notices import end_notice
from meshflow.ids import RunId
from meshflow.node.notifier import Notices, Notifier
from meshflow.protocol.outcomes import Cause, Outcome
from tests.patience import PATIENCE_S

pytestmark = pytest.mark.filterwarnings("ignore:Session.login_data is deprecated")  # aiosmtpd uses it itself.

PASSWORDS = ("hush:@/", "hush-ä")


@pytest.fixture
def tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """Of a server whose certificate this process trusts."""
    key, name, now = (
        ec.generate_private_key(ec.SECP256R1()),
        x509.Name.from_rfc4514_string("CN=mail"),
        datetime.now(UTC),
    )
    day = timedelta(days=1)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), False)
        .sign(key, hashes.SHA256())
    )
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (file := tmp_path / "mail.pem").write_bytes(certificate.public_bytes(Encoding.PEM) + secret)
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    return context


def received(scheme: str, password: str, tls: ssl.SSLContext | None) -> list[str]:
    """Send a notice. Returns what the server has got: `login`, then `mail`."""
    got: list[str] = []

    class Handler:
        async def handle_DATA(self, *_: object) -> str:
            got.append("mail")
            return "250 OK"

    def check(*given: Any) -> AuthResult:
        got.append("login")
        user, word = given[-1]
        return AuthResult(success=user == b"me@lab.example" and word.decode() in PASSWORDS, handled=False)

    def connected() -> SMTP:
        later = None if scheme == "smtps" else tls
        return SMTP(Handler(), hostname="mail", tls_context=later, authenticator=check, auth_require_tls=False)

    async def serve() -> None:
        first = tls if scheme == "smtps" else None
        async with await asyncio.get_running_loop().create_server(connected, "127.0.0.1", 0, ssl=first) as server:
            smtp = f"{scheme}://me%40lab.example:{quote(password, '')}@127.0.0.1:{server.sockets[0].getsockname()[1]}"
            notices = Notices(email=("me@lab.example",), smtp=smtp, sender="mesh@lab.example")
            notifier = Notifier(notices, pauses_s=())
            notifier.send(end_notice(RunId("1" * 24), "scan", "failed", Outcome(Cause.TASK_FAILED, "cold")))
            await asyncio.to_thread(notifier.close, PATIENCE_S)

    asyncio.run(serve())
    return got


@pytest.mark.parametrize(("scheme", "password"), [("smtps", PASSWORDS[0]), ("smtp+starttls", PASSWORDS[1])])
def test_a_mail_is_sent_with_tls_and_a_login(scheme: str, password: str, tls: ssl.SSLContext) -> None:
    assert received(scheme, password, tls) == ["login", "mail"]


def test_rejected_login_is_logged_without_password(tls: ssl.SSLContext, caplog: pytest.LogCaptureFixture) -> None:
    assert "mail" not in received("smtps", "hush, wrong", tls)
    (reported,) = [record.getMessage() for record in caplog.records if record.name == "meshflow.node"]
    assert "refuses the login of 'me@lab.example'" in reported
    assert "hush" not in reported


def test_no_password_goes_to_a_server_without_tls_or_with_an_unknown_certificate(
    tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    assert received("smtp+starttls", PASSWORDS[0], None) == []
    assert "STARTTLS extension not supported" in caplog.text
    monkeypatch.delenv("SSL_CERT_FILE")
    assert received("smtps", PASSWORDS[0], tls) == []
    assert "certificate verify failed" in caplog.text


def test_only_refused_recipients_are_retried_and_server_reply_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    answers = {"me@lab.example": ["250 OK"], "grey@lab.example": ["250 OK", "450 later"]}
    mails: list[tuple[list[str], bytes]] = []

    class Handler:
        async def handle_RCPT(self, _: object, __: object, envelope: Any, address: str, ___: object) -> str:
            answer = answers.get(address, ["550 no such user"]).pop()
            envelope.rcpt_tos += [address] if answer == "250 OK" else []
            return answer

        async def handle_DATA(self, _: object, __: object, envelope: Any) -> str:
            mails.append((envelope.rcpt_tos, envelope.content))
            return "250 OK"

    async def serve() -> None:
        loop = asyncio.get_running_loop()
        async with await loop.create_server(lambda: SMTP(Handler(), hostname="mail"), "127.0.0.1", 0) as server:
            smtp, to = f"127.0.0.1:{server.sockets[0].getsockname()[1]}", (*answers, "Gone <gone@lab.example>")
            notifier = Notifier(Notices(email=to, smtp=smtp, sender="mesh@lab.example"), pauses_s=[0.0])
            reason = "=?utf-8?q?a=0ABcc:_b?= 5 µm \udcff " + "x" * 3000
            notifier.send(
                end_notice(RunId("1" * 24), "scan", "failed", Outcome(Cause.TASK_FAILED, reason), {"sample": "S41"})
            )
            await asyncio.to_thread(notifier.close, PATIENCE_S)

    asyncio.run(serve())
    assert [to for to, _ in mails] == [["me@lab.example"], ["grey@lab.example"]]
    assert mails[0][1] == mails[1][1]
    assert mails[0][1].isascii()
    assert max(map(len, mails[0][1].splitlines())) < 1000
    mail = message_from_bytes(mails[0][1], policy=policy.default)
    assert mail["Message-ID"].endswith("@lab.example>")
    assert " ".join(mail["Subject"].split()).endswith("(sample=S41): = ?utf-8?q?a=0ABcc:_b?= 5 µm \\udcff ...")
    text = [each.getMessage() for each in caplog.records if each.name == "meshflow.node"]
    assert text[-1].endswith("has failed: the server refuses gone@lab.example: 550 no such user")
