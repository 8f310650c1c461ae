//! Tests `docker network create` with drivers of plugins, before and after `swarm init`. The responses must
//! match Docker 20.10.

use anyhow::{Result, ensure};
use skep_tests::{Node, until};

use crate::DEFAULT_TIMEOUT;

/// A network driver that does nothing. Its name is its scope.
const DRIVER: &str = r#"
import http.server, json, socketserver, sys
class Driver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length") or 0))
        body = json.dumps({"Implements": ["NetworkDriver"], "Scope": sys.argv[1]}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def address_string(self):
        return "docker"
socketserver.ThreadingUnixStreamServer(f"/run/docker/plugins/{sys.argv[1]}.sock", Driver).serve_forever()
"#;

/// Starts the drivers `global` and `local`. They end with the node.
pub fn start(node: &Node) -> Result<()> {
    for scope in ["global", "local"] {
        let line = "setsid python3 -c \"$0\" $1 > /dev/null 2>&1 &";
        node.exec(&["sh", "-c", line, DRIVER, scope])?.ok()?;
        until("the driver's socket", DEFAULT_TIMEOUT, || {
            let socket = format!("/run/docker/plugins/{scope}.sock");
            Ok(node.exec(&["test", "-S", &socket])?.success().then_some(()))
        })?;
    }
    Ok(())
}

fn is_refused(node: &Node, options: &[&str], text: &str) -> Result<()> {
    let arguments = [&["network", "create"], options, &["plugged"]].concat();
    let error = node.docker(&arguments)?.refused()?;
    ensure!(error.contains(text), "{options:?}: {error}");
    Ok(())
}

pub fn without_a_swarm(node: &Node) -> Result<()> {
    let text = "cannot create a swarm scoped network when swarm is not active";
    is_refused(node, &["--driver", "global", "--scope", "swarm"], text)
}

pub fn on_a_manager(node: &Node) -> Result<()> {
    let legacy =
        |driver| format!("legacy plugin {driver} of type NetworkDriver is not supported in swarm mode");
    is_refused(node, &["--driver", "global"], &legacy("global"))?;
    for driver in ["global", "local"] {
        is_refused(node, &["--driver", driver, "--scope", "swarm"], &legacy(driver))?;
    }
    let text = "cannot downgrade network scope for global networks";
    is_refused(node, &["--driver", "global", "--scope", "local"], text)?;
    node.docker_ok(&["network", "create", "--driver", "local", "plugged"])?;
    let shown = node.docker_ok(&[
        "network",
        "inspect",
        "--format",
        "{{.Driver}} {{.Scope}}",
        "plugged",
    ])?;
    ensure!(shown == "local local", "{shown}");
    node.docker_ok(&["network", "rm", "plugged"])?;
    Ok(())
}
