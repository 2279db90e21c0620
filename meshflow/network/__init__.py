"""Messages between nodes over ZeroMQ. Only this package uses zmq.

    transport.py          Transport, the side of a node: listens, sends to peers, answers clients
    client_connection.py  ClientConnection, the side of a client: one connection to one node
    store_calls.py        StoreCalls, requests to the store of a node over a ClientConnection
    connections.py        the outgoing connections of a node, one for each peer
    dealers.py            finds out which of several keys and addresses lead to the other side, or why none
    forwarding.py         the envelopes of messages that pass gateways, and their next node
    listener.py           the port, the key that it accepts, and the limit of its connections
    routes.py             which connection to the ROUTER each message came from
    wakeups.py            one file descriptor for the event loop, instead of one for each socket
    sockets.py            the options of all sockets
    curve.py              key pairs
    problems.py           the errors
    limits.py             the limits

When a connection opens, the ROUTER learns the routing id of the other side, `sender.number.target`. It consists of the
sender's node id, a number that the sender never uses again, and the id of the intended node. The target is empty for
clients and joining nodes, which accept any node at the address. A message to a ROUTER is one frame, the encoded
message. An answer from a ROUTER has two frames: the id of the answering node, and the encoded message.

Invariants:
1. If a node is replaced by another one at the same address, the new node never processes messages for the old one. Such
   messages may wait in a connection that is being made, but the new node sees in the routing id that they are not for
   it.
2. No two connections have the same routing id, so they cannot replace each other at a ROUTER.
3. Without the mesh key, nothing is read from a peer or sent to it. All sockets use CURVE and ZAP, and both sides of a
   connection present the key that the listening side uses at this moment.
4. Only receiving on a ClientConnection can block. Nothing that a peer does raises an exception.

Each object belongs to one thread. A ZeroMQ context does not survive a fork, so a Transport or ClientConnection belongs
to the process that created it.
"""
