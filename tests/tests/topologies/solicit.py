"""Sends a neighbour solicitation for an address, and prints the last byte of each responder's MAC address."""

import select
import socket
import sys

SOLICITATION = 135
ADVERTISEMENT = 136
SOLICITED = 0x40

target = socket.inet_pton(socket.AF_INET6, sys.argv[1])
group = socket.inet_pton(socket.AF_INET6, "ff02::1:ff00:0")[:13] + target[13:]
icmp = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
destination = (socket.inet_ntop(socket.AF_INET6, group), 0, 0, socket.if_nametoindex("eth0"))
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
link.bind(("eth0", 0))
source_mac_option = bytes([1, 1]) + link.getsockname()[4]
icmp.sendto(bytes([SOLICITATION]) + bytes(7) + target + source_mac_option, destination)
responders = set()
while select.select([icmp], [], [], 0.3)[0]:
    message = icmp.recv(1500)
    if message[0] == ADVERTISEMENT and message[4] & SOLICITED and message[8:24] == target and len(message) == 32:
        responders.add(message[-1])
print(*sorted(responders))
