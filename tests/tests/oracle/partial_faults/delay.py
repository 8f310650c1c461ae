"""Runs on the switch, and forwards the frames between nodes with a delay of argv[1] seconds.

Not every kernel has netem. The switch's own rules must drop these frames. The script ends with its standard input.
"""

import collections
import select
import socket
import sys
import time

ETH_P_ALL, SOL_PACKET, PACKET_VNET_HDR, SO_RCVBUFFORCE = 3, 263, 15, 33
# A virtio header precedes each frame. It keeps the state of checksum and segmentation offload (packet(7)).
HEADER_LENGTH = 10
# The last byte of a MAC address is the node's number (`plug_in` in tests/src/network.rs).
PORTS = {bytes([0x52, 0x54, 0, 0, 0x32, number]): f"node{number}" for number in (1, 2, 3)}

delay = float(sys.argv[1])
frames = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
frames.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
frames.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 16 << 20)
queue = collections.deque()
while True:
    timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
    readable, _, _ = select.select([frames, sys.stdin], [], [], timeout)
    if sys.stdin in readable:
        break
    if readable:
        frame, (source, protocol, kind, *_) = frames.recvfrom(1 << 17)
        port = PORTS.get(frame[HEADER_LENGTH : HEADER_LENGTH + 6])
        if port and source in PORTS.values() and kind != socket.PACKET_OUTGOING and protocol == 0x0800:
            queue.append((time.monotonic() + delay, frame, (port, protocol)))
    while queue and queue[0][0] <= time.monotonic():
        frames.sendto(*queue.popleft()[1:])
