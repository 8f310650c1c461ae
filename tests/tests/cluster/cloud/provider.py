"""Imitates the metadata services and APIs of Hetzner Cloud and Amazon EC2, as far as the packaged hooks use them.

Runs on the router. Server N has the address 198.51.100.N behind the interface pubN. Tests inject faults through /control/.
"""

import json
import socketserver
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qsl, urlsplit

FLOATING_IP = sys.argv[1]
lock = threading.Lock()
# throttle: the number of API requests that will be rejected. stall: new actions wait for /control/release.
faults = {"throttle": 0, "stall": 0}
servers = {}
actions = []
stalled = []


def complete(action):
    server = action["server"]
    with lock:
        route = subprocess.run(["ip", "route", "replace", FLOATING_IP, "via", f"198.51.100.{server}"])
        if route.returncode != 0:
            # The interface of a dead server vanishes with its network namespace.
            subprocess.run(["ip", "route", "replace", "blackhole", FLOATING_IP], check=True)
        servers[FLOATING_IP] = server
        action["status"] = "success"


def is_throttled():
    if faults["throttle"] == 0:
        return False
    faults["throttle"] -= 1
    return True


def control(command, value=None):
    if command == "release":
        while stalled:
            complete(stalled.pop())
    elif value is not None:
        faults[command] = int(value)
    return 200, {"server": servers.get(FLOATING_IP), "stalled": len(stalled), **faults}


def hetzner(request, query, headers, body):
    if headers["Authorization"] != "Bearer secret":
        return 401, {"error": {"code": "unauthorized", "message": "unable to authenticate"}}
    if is_throttled():
        return 429, {"error": {"code": "rate_limit_exceeded", "message": "limit of 3600 requests per hour reached"}}
    if request == "GET /v1/floating_ips":
        page = int(query["page"])
        address = {1: "2001:db8::/64", 2: FLOATING_IP}[page]
        entry = {"id": page, "ip": address, "server": servers.get(address)}
        return 200, {"floating_ips": [entry], "meta": {"pagination": {"next_page": 2 if page == 1 else None}}}
    if request == "POST /v1/floating_ips/2/actions/assign" and headers["Content-Type"] == "application/json":
        action = {"id": len(actions), "status": "running", "server": json.loads(body)["server"]}
        actions.append(action)
        if faults["stall"]:
            stalled.append(action)
        else:
            threading.Timer(1, complete, [action]).start()
        return 201, {"action": action}
    if request.startswith("GET /v1/actions/"):
        return 200, {"action": actions[int(request.split("/")[-1])]}
    return 404, {"error": {"code": "not_found", "message": request}}


def ec2_metadata(request, headers, server):
    if request == "PUT /latest/api/token" and headers["X-aws-ec2-metadata-token-ttl-seconds"]:
        return 200, "session"
    if headers["X-aws-ec2-metadata-token"] != "session":
        return 401, ""
    mac = f"02:00:00:00:00:0{server}"
    role = {"AccessKeyId": "ROLE", "SecretAccessKey": "x", "Token": "x", "Expiration": "2999-01-01T00:00:00Z"}
    value = {
        "placement/region": "eu-central-1",
        "mac": mac,
        f"network/interfaces/macs/{mac}/interface-id": f"eni-{server}",
        f"network/interfaces/macs/{mac}/vpc-id": "vpc-1",
        "iam/security-credentials/": "node",
        "iam/security-credentials/node": role,
    }.get(request.removeprefix("GET /latest/meta-data/"))
    return (200, value) if value else (404, "")


def ec2_error(status, code):
    return status, f"<Response><Errors><Error><Code>{code}</Code><Message>Rejected.</Message></Error></Errors></Response>"


def ec2(form, headers):
    if "Credential=ROLE/" not in headers["Authorization"]:
        return ec2_error(401, "AuthFailure")
    if is_throttled():
        return ec2_error(503, "RequestLimitExceeded")
    if form["Action"] == "AssignPrivateIpAddresses" and form.get("AllowReassignment") == "true":
        servers[form["PrivateIpAddress.1"]] = form["NetworkInterfaceId"]
        return 200, "<AssignPrivateIpAddressesResponse/>"
    filters = {form.get(f"Filter.{n}.Name"): form.get(f"Filter.{n}.Value.1") for n in (1, 2)}
    if form["Action"] == "DescribeNetworkInterfaces" and filters.get("vpc-id") == "vpc-1":
        interface = servers.get(filters["addresses.private-ip-address"])
        item = f"<item><networkInterfaceId>{interface}</networkInterfaceId></item>" if interface else ""
        return 200, f"<Response><networkInterfaceSet>{item}</networkInterfaceSet></Response>"
    return ec2_error(400, "InvalidParameterValue")


class Handler(BaseHTTPRequestHandler):
    def route(self):
        url = urlsplit(self.path)
        request = f"{self.command} {url.path}"
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        server = self.client_address[0].split(".")[-1]
        if url.path.startswith("/control/"):
            return control(*url.path.split("/")[2:])
        if request == "GET /hetzner/v1/metadata/instance-id":
            return 200, server
        if url.path.startswith("/latest/"):
            return ec2_metadata(request, self.headers, server)
        with lock:
            if request == "POST /":
                return ec2(dict(parse_qsl(body)), self.headers)
            return hetzner(request, dict(parse_qsl(url.query)), self.headers, body)

    def respond(self):
        status, body = self.route()
        body = (body if isinstance(body, str) else json.dumps(body)).encode()
        self.send_response_only(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = respond


with socketserver.ThreadingTCPServer(("169.254.169.254", 80), Handler) as listener:
    print("ready", flush=True)
    listener.serve_forever()
