"""Sends notices by mail."""

import base64
import smtplib
import socket
import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from email import policy
from email.message import EmailMessage
from email.utils import formatdate, getaddresses, make_msgid, parseaddr
from functools import partial
from urllib.parse import SplitResult, unquote, urlsplit

from meshflow.core.notices import Notice
from meshflow.labels import label_of
from meshflow.node.refusal import Refusal

_PORTS = {"": 25, "smtps": 465, "smtp+starttls": 587}
_LOGGED_IN = 235
_PERMANENT = 500
"""Lower codes ask for another try."""
_SUBJECT_CHARS = 200
_ARGUMENTS_CHARS = 2000


def send(smtp: str, sender: str, recipients: Sequence[str], timeout_s: float, notice: Notice) -> None:
    """Send a notice through this server.

    Raises:
        Refusal: the server does not take it, or not for all recipients.
        OSError: it does not answer.
    """
    place = urlsplit(smtp if "://" in smtp else f"//{smtp}")
    user = unquote(place.username or "")
    # Providers refuse other senders than the user.
    mail = _mail(notice, sender or (user if "@" in user else f"meshflow@{socket.getfqdn()}"), recipients)
    _deliver(place, mail, [address for _, address in getaddresses([*recipients])], timeout_s, notice)


def _mail(notice: Notice, sender: str, recipients: Sequence[str]) -> EmailMessage:
    mail = EmailMessage(policy.default.clone(cte_type="7bit"))
    subject = " ".join(f"MeshFlow: {notice.text}".split()).replace("=?", "= ?")  # This would begin an encoded word.
    mail["Subject"] = (
        subject if len(subject) <= _SUBJECT_CHARS else f"{subject[:_SUBJECT_CHARS].rpartition(' ')[0]} ..."
    )
    mail["From"] = sender
    mail["To"] = ", ".join(recipients)
    mail["Date"] = formatdate(localtime=True)
    domain = parseaddr(sender)[1].partition("@")[2]
    mail["Message-ID"] = make_msgid(domain=domain if domain and domain.isascii() else "localhost")
    mail["Auto-Submitted"] = "auto-generated"
    commands = "\n".join(
        filter(None, (f"meshflow explain {notice.run}" if notice.run else "meshflow status", notice.fix))
    )
    parts = ((notice.run and notice.reason) or notice.text, label_of(notice.arguments, _ARGUMENTS_CHARS), commands)
    text = "\n\n".join(filter(None, parts)).replace("\0", "")
    mail.set_content(f"{text}\n".encode(errors="backslashreplace").decode())
    return mail


def _deliver(place: SplitResult, mail: EmailMessage, addresses: Sequence[str], timeout_s: float, _: Notice) -> None:
    try:
        refused = _send_smtp(place, mail, addresses, timeout_s)
    except smtplib.SMTPRecipientsRefused as problem:
        refused = problem.recipients
    except smtplib.SMTPResponseException as problem:
        is_login = isinstance(problem, smtplib.SMTPAuthenticationError)
        what = f"the login of {unquote(place.username or '')!r}" if is_login else "the mail"
        reply = _format_reply(problem.smtp_code, problem.smtp_error)
        raise Refusal(f"the server refuses {what}: {reply}", is_permanent=problem.smtp_code >= _PERMANENT) from None
    if refused:
        reply = "; ".join(f"{address}: {_format_reply(*answer)}" for address, answer in refused.items())
        is_permanent = any(code >= _PERMANENT for code, _ in refused.values())
        is_cut_off = any(code == 421 for code, _ in refused.values())
        rest = partial(_deliver, place, mail, addresses if is_cut_off else [*refused], timeout_s)
        raise Refusal(f"the server refuses {reply}", is_permanent=is_permanent, resend=rest)


def _format_reply(code: int, text: bytes | str) -> str:
    return f"{code} {text.decode(errors='replace') if isinstance(text, bytes) else text}"


def _send_smtp(
    place: SplitResult, mail: EmailMessage, addresses: Sequence[str], timeout_s: float
) -> Mapping[str, tuple[int, bytes]]:
    """The answers for the recipients that were refused."""
    host, port = place.hostname or "", place.port or _PORTS[place.scheme]
    # Without a context, smtplib would accept any certificate.
    server = (
        smtplib.SMTP_SSL(host, port, timeout=timeout_s, context=ssl.create_default_context())
        if place.scheme == "smtps"
        else smtplib.SMTP(host, port, timeout=timeout_s)
    )
    try:
        if place.scheme == "smtp+starttls":
            server.starttls(context=ssl.create_default_context())
        if place.scheme and place.username:
            _log_in(server, unquote(place.username), unquote(place.password or ""))
        return server.send_message(mail, to_addrs=addresses)
    finally:
        with suppress(OSError):  # An accepted mail must not be sent again.
            server.quit()
        server.close()


def _log_in(server: smtplib.SMTP, user: str, password: str) -> None:
    if f"{user}{password}".isascii():
        server.login(user, password)
        return
    server.ehlo_or_helo_if_needed()  # smtplib logs in only with ASCII, but PLAIN is defined for UTF-8.
    login = base64.b64encode(f"\0{user}\0{password}".encode()).decode()
    code, answer = server.docmd("AUTH", f"PLAIN {login}")
    if code != _LOGGED_IN:
        raise smtplib.SMTPAuthenticationError(code, answer)
