"""Holds 32 idle connections to a name server from each of 20 addresses. Then asks from the host's own address, by TCP and by TLS.

Arguments: the server, and a network whose addresses this host may use.
"""

import ipaddress, socket, ssl, sys

server, network = sys.argv[1], ipaddress.ip_network(sys.argv[2])
question = bytes.fromhex("000100000001000000000000") + b"\3web\5swarm\7example\3lan\0\0\1\0\1"

idle = []
for address in list(network.hosts())[:20]:
    for port in [53, 853] * 16:
        try:
            idle.append(socket.create_connection((server, port), 5, (str(address), 0)))
        except ConnectionError:
            pass

tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
for port, wrap in [(53, lambda plain: plain), (853, tls.wrap_socket)]:
    with wrap(socket.create_connection((server, port), 20)) as stream:
        stream.sendall(len(question).to_bytes(2, "big") + question)
        reply = stream.makefile("rb").read(14)
        assert reply[8:10] == b"\0\1", f"port {port} answers {reply}"
