"""The `Link` of a real client: a connection to one node, over its route."""

import random

from meshflow.ids import new_node_id
from meshflow.network.client_connection import ClientConnection
from meshflow.network.limits import TransportSettings
from meshflow.network.problems import Unreachable
from meshflow.protocol.member import Destination, Endpoints
from meshflow.protocol.messages import Message
from meshflow.session.connection.route import Route


class RoutedLink(ClientConnection):
    """Its addresses and problems are those of the node, and not those of a tunnel's ports."""

    def __init__(self, route: Route, address: Destination, settings: TransportSettings) -> None:
        ends = address if isinstance(address, Endpoints) else Endpoints(None, (address,))
        self._route = route
        self._name = str(address)
        self._addresses = {route.local_address(each): each for each in (*ends.addresses, *ends.gateways)}
        key, *others = route.keys()
        local = Endpoints(
            ends.node, tuple(map(route.local_address, ends.addresses)), tuple(map(route.local_address, ends.gateways))
        )
        super().__init__(new_node_id(random.SystemRandom()), key, local, settings, others=others)

    @property
    def address(self) -> str:
        """The address in use, as soon as the node has answered."""
        return self._addresses.get(super().address, super().address)

    def receive(self, timeout_s: float) -> Message | None:
        """As in the base class."""
        try:
            return super().receive(timeout_s)
        except Unreachable as problem:
            raise self._route.explain(problem, self._name) from None
