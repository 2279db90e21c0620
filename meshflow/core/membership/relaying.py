"""Messages on their detour around a cut link (`links.py`): at the sender, at the helper, and at the receiver."""

from meshflow.core.membership.membership import Membership
from meshflow.errors import PeerError
from meshflow.ids import NodeId
from meshflow.protocol import wire
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.messages import MembershipMessage, Message, Relayed

_DIRECT = MembershipMessage | Relayed


def route(membership: Membership, send: Send) -> Send:
    """What a shell must send for this effect: a message to a helper, if the link to the receiver is cut."""
    if send.to not in membership.members or isinstance(send.message, _DIRECT):
        return send
    membership.links.expect(send.to)
    if (helper := membership.links.detours.get(send.to)) is None:
        return send
    return Send(helper, Relayed(membership.me.id, send.to, wire.encode_message(send.message, is_sound=True)))


def pass_on(membership: Membership, sender: NodeId, message: Relayed) -> list[Effect]:
    """The part of the helper."""
    is_valid = message.origin == sender and message.target != membership.me.id and message.target in membership.members
    return [Send(message.target, message)] if is_valid else []


def unwrap(membership: Membership, sender: NodeId, message: Message) -> tuple[NodeId, Message]:
    """A received message as the machines take it: after a detour, the original and its origin."""
    if not isinstance(message, _DIRECT):
        membership.links.answered(sender)
    elif isinstance(message, Relayed) and message.target == membership.me.id and message.origin in membership.members:
        membership.links.expect(message.origin)  # The answers may need a detour too.
        membership.links.relayed_from[message.origin] = None
        try:
            return message.origin, wire.decode_message(message.data, len(message.data))
        except PeerError:
            return sender, message
    return sender, message
