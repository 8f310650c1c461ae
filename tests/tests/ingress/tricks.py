"""Sends datagrams to a port in ways that a filter may overlook, and prints the names of the ways that get an answer.

Arguments: PORT SOURCE DESTINATION BROADCAST, and for IPv6 also SOURCE DESTINATION.
"""

import select
import socket
import struct
import sys
import time

port = int(sys.argv[1])
source, destination, broadcast, *v6 = sys.argv[2:]
LARGE = b"x" * 3000
ways = {}


def way(name, family, address):
    own = socket.socket(family, socket.SOCK_DGRAM)
    own.bind((address, 0))
    ways[own] = name
    return own


def checksum(header):
    total = sum(struct.unpack("!10H", header))
    total = (total & 0xFFFF) + (total >> 16)
    return ~(total + (total >> 16)) & 0xFFFF


def with_tags(source_port):
    """Linux removes any number of tags of VLAN 0, but only the first before its filters on the interface run."""
    udp = struct.pack("!4H", source_port, port, 9, 0) + b"x"
    addresses = socket.inet_aton(source) + socket.inet_aton(destination)
    ip = struct.pack("!BBHHHBB", 0x45, 0, 20 + len(udp), 1, 0, 64, socket.IPPROTO_UDP)
    ip += struct.pack("!H", checksum(ip + b"\0\0" + addresses)) + addresses
    with open("/proc/net/arp") as neighbours:
        mac = next(line.split()[3] for line in neighbours if line.split()[0] == destination)
    wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    wire.bind(("eth0", 0))
    macs = bytes.fromhex(mac.replace(":", "")) + wire.getsockname()[4]
    wire.send(macs + b"\x81\0\0\0" * 2 + b"\x08\0" + ip + udp)


way("plain", socket.AF_INET, source).sendto(b"x", (destination, port))
way("fragments", socket.AF_INET, source).sendto(LARGE, (destination, port))
with_tags(way("tags", socket.AF_INET, source).getsockname()[1])
to_all = way("broadcast", socket.AF_INET, source)
to_all.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
to_all.sendto(b"x", (broadcast, port))
if v6:
    way("ipv6", socket.AF_INET6, v6[0]).sendto(b"x", (v6[1], port))
    way("ipv6-fragments", socket.AF_INET6, v6[0]).sendto(LARGE, (v6[1], port))
    way("ipv6-multicast", socket.AF_INET6, v6[0]).sendto(b"x", ("ff02::1", port, 0, socket.if_nametoindex("eth0")))
    # 256 bytes of an experimental option that receivers skip (RFC 4727).
    long = way("ipv6-options", socket.AF_INET6, v6[0])
    long.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_DSTOPTS, bytes([0, 31, 0x1E, 252]) + bytes(252))
    long.sendto(b"x", (v6[1], port))

answered = []
end = time.monotonic() + 0.7
while ways and time.monotonic() < end:
    answered += [ways.pop(ready) for ready in select.select(list(ways), [], [], 0.05)[0]]
print(" ".join(sorted(answered)))
