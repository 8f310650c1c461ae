//! Generates the configuration of the tasks, the gateway and the other proxies. Every proxy serves the same
//! hosts, with two tasks per host and persistent connections to the tasks. All proxies use the same
//! forwarding headers and certificate, and write no access log. Each proxy runs either two threads or one
//! thread per CPU.

use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::{Value, json};

pub const TASK_PORT: u16 = 8000;
/// The maximum number of idle connections to a host's tasks. The gateway uses a timeout instead.
const MAX_IDLE_CONNECTIONS: usize = 64;
const MAX_KEEPALIVE_REQUESTS: &str = "1000000000";

pub struct ProxyConfig<'a> {
    /// The benchmark sends its requests to the last host.
    pub hosts: &'a [String],
    pub tasks: [Ipv4Addr; 2],
    pub threads: usize,
    /// Contains `certificate.pem`, `key.pem`, and their concatenation `both.pem`.
    pub dir: &'a Path,
    pub http_port: u16,
    pub https_port: u16,
}

impl ProxyConfig<'_> {
    /// Yields each host's index, name and limit of idle connections. nginx preallocates memory for these
    /// connections, so a high limit for 5,000 idle hosts would be unrealistic.
    fn sites(&self) -> impl Iterator<Item = (usize, &String, usize)> {
        let last = self.hosts.len() - 1;
        let hosts = self.hosts.iter().enumerate();
        hosts.map(move |(number, host)| {
            (
                number,
                host,
                if number == last { MAX_IDLE_CONNECTIONS } else { 4 },
            )
        })
    }
}

/// Returns the configuration that a node's agent would send to the gateway. `client` is trusted as a front
/// proxy, because it exceeds the limits for a single address.
pub fn feed(config: &ProxyConfig<'_>, pem: &str, client: Ipv4Addr) -> Value {
    let services = config.sites().map(|(number, host, _)| {
        let rule = format!("Host(`{host}`)");
        let name = |kind: &str, option: &str| format!("traefik.http.{kind}.site{number}{option}");
        let tasks = config.tasks.iter().enumerate();
        let tasks =
            tasks.map(|(task, address)| json!({"task_id": format!("{number}-{task}"), "address": address}));
        json!({
            "id": format!("site{number}"),
            "name": format!("site{number}"),
            "tasks": tasks.collect::<Vec<_>>(),
            "labels": {
                "traefik.enable": "true",
                name("routers", ".rule"): rule,
                name("routers", "-tls.rule"): rule,
                name("routers", "-tls.tls"): "true",
                name("services", ".loadbalancer.server.port"): TASK_PORT.to_string(),
            },
        })
    });
    json!({
        "settings": {"skep.gateway.trusted-ips": client.to_string()},
        "services": services.collect::<Vec<_>>(),
        "certificates": [{"name": "bench", "pem": pem}],
    })
}

/// Returns the arguments of `skep-pingora-peer`.
pub fn pingora(config: &ProxyConfig<'_>) -> Vec<String> {
    let mut arguments = vec![
        format!("--http-port={}", config.http_port),
        format!("--https-port={}", config.https_port),
        format!("--pem={}/both.pem", config.dir.display()),
        format!("--threads={}", config.threads),
    ];
    arguments.extend(config.tasks.map(|task| format!("{task}:{TASK_PORT}")));
    arguments
}

/// Returns HAProxy's configuration and its map from hosts to backends.
pub fn haproxy(config: &ProxyConfig<'_>) -> (String, String) {
    let ProxyConfig {
        threads,
        http_port: http,
        https_port: https,
        ..
    } = config;
    let dir = config.dir.display();
    let mut text = format!(
        "global
    nbthread {threads}
defaults
    mode http
    timeout connect 4s
    timeout client 60s
    timeout server 60s
    http-reuse always
frontend all
    bind :{http} backlog 4096
    bind :{https} backlog 4096 ssl crt {dir}/both.pem alpn h2,http/1.1
    http-request set-header X-Forwarded-For %[src]
    http-request set-header X-Real-Ip %[src]
    http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
    http-request set-header X-Forwarded-Host %[req.hdr(host)]
    http-request set-header X-Forwarded-Port %[dst_port]
    http-request set-header X-Forwarded-Server %[hostname]
    use_backend %[req.hdr(host),field(1,:),lower,map({dir}/hosts.map)]
"
    );
    let mut map = String::new();
    let [one, other] = config.tasks;
    for (number, host, _) in config.sites() {
        map += &format!("{host} site{number}\n");
        text += &format!(
            "backend site{number}\n    server a {one}:{TASK_PORT}\n    server b {other}:{TASK_PORT}\n"
        );
    }
    (text, map)
}

pub fn nginx(config: &ProxyConfig<'_>) -> String {
    let ProxyConfig {
        threads,
        http_port: http,
        https_port: https,
        ..
    } = config;
    let dir = config.dir.display();
    let ports = |options: &str| format!("listen {http}{options}; listen {https} ssl http2{options};");
    let first = ports(" default_server reuseport backlog=4096");
    let mut text = format!(
        "{}
    server_names_hash_max_size 65536;
    server_names_hash_bucket_size 128;
    ssl_certificate {dir}/certificate.pem;
    ssl_certificate_key {dir}/key.pem;
    ssl_protocols TLSv1.2 TLSv1.3;
    proxy_http_version 1.1;
    proxy_max_temp_file_size 0;
    proxy_set_header Connection '';
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header X-Real-Ip $remote_addr;
    proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Forwarded-Host $http_host;
    proxy_set_header X-Forwarded-Port $server_port;
    proxy_set_header X-Forwarded-Server $hostname;
    server {{ {first} return 404; }}
",
        nginx_preamble(*threads, "nginx", config.dir)
    );
    let ports = ports("");
    let [one, other] = config.tasks;
    for (number, host, max_idle) in config.sites() {
        text += &format!(
            "    upstream site{number} {{ server {one}:{TASK_PORT}; server {other}:{TASK_PORT}; keepalive {max_idle}; keepalive_requests {MAX_KEEPALIVE_REQUESTS}; }}
    server {{ {ports} server_name {host}; location / {{ proxy_pass http://site{number}; }} }}\n"
        );
    }
    text + "}\n"
}

/// Returns the nginx configuration of a backend task. It serves a 100-byte response at `/`, and the file
/// `large` at `/large`.
pub fn task(name: &str, dir: &Path) -> String {
    format!(
        "{}
    default_type text/plain;
    server {{
        listen {TASK_PORT} backlog=4096;
        location / {{ return 200 {}; }}
        location = /large {{ root {}; }}
    }}
}}
",
        nginx_preamble(1, name, dir),
        "x".repeat(100),
        dir.display(),
    )
}

fn nginx_preamble(workers: usize, name: &str, dir: &Path) -> String {
    format!(
        "user root;
daemon off;
worker_processes {workers};
pid {}/{name}.pid;
error_log stderr error;
events {{ worker_connections 15000; }}
http {{
    access_log off;
    sendfile on;
    keepalive_timeout 60s;
    keepalive_requests {MAX_KEEPALIVE_REQUESTS};",
        dir.display()
    )
}

pub fn caddy(config: &ProxyConfig<'_>) -> Value {
    let dir = config.dir.display();
    let routes = config.sites().map(|(_, host, max_idle)| {
        let tasks = config
            .tasks
            .map(|task| json!({"dial": format!("{task}:{TASK_PORT}")}));
        let headers = json!({"set": {
            "X-Real-Ip": ["{http.request.remote.host}"],
            "X-Forwarded-Port": ["{http.request.port}"],
            "X-Forwarded-Server": ["{system.hostname}"],
        }});
        // Caddy sets the other forwarding headers by default.
        let proxy = json!({
            "handler": "reverse_proxy",
            "upstreams": tasks,
            "headers": {"request": headers},
            "load_balancing": {"selection_policy": {"policy": "round_robin"}},
            "transport": {"protocol": "http", "keep_alive": {"max_idle_conns_per_host": max_idle}},
        });
        json!({"match": [{"host": [host]}], "handle": [proxy], "terminal": true})
    });
    let routes: Vec<Value> = routes.collect();
    let server = |port: u16, policies: Value| {
        json!({
            "listen": [format!(":{port}")],
            "automatic_https": {"disable": true},
            "tls_connection_policies": policies,
            "routes": routes,
        })
    };
    json!({
        "admin": {"disabled": true, "config": {"persist": false}},
        "logging": {"logs": {"default": {"level": "ERROR"}}},
        "storage": {"module": "file_system", "root": format!("{dir}/caddy")},
        "apps": {
            "http": {"servers": {
                "http": server(config.http_port, Value::Null),
                "https": server(config.https_port, json!([{}])),
            }},
            "tls": {"certificates": {"load_files": [{
                "certificate": format!("{dir}/certificate.pem"),
                "key": format!("{dir}/key.pem"),
            }]}},
        },
    })
}

/// Traefik's settings, and the routes that it reads from `traefik-routes.yml`. JSON is valid YAML. Traefik
/// sets the forwarding headers by itself.
pub fn traefik(config: &ProxyConfig<'_>) -> (Value, Value) {
    let dir = config.dir.display();
    let settings = json!({
        "global": {"checkNewVersion": false, "sendAnonymousUsage": false},
        "log": {"level": "ERROR"},
        "entryPoints": {
            "http": {"address": format!(":{}", config.http_port)},
            "https": {"address": format!(":{}", config.https_port)},
        },
        "serversTransport": {"maxIdleConnsPerHost": 4 * MAX_IDLE_CONNECTIONS},
        "providers": {"file": {"filename": format!("{dir}/traefik-routes.yml"), "watch": false}},
    });
    let servers = config
        .tasks
        .map(|task| json!({"url": format!("http://{task}:{TASK_PORT}")}));
    let mut routers = json!({});
    let mut services = json!({});
    for (number, host, _) in config.sites() {
        let name = format!("site{number}");
        let rule = format!("Host(`{host}`)");
        routers[&name] = json!({"rule": rule, "service": name, "entryPoints": ["http"]});
        routers[format!("{name}-tls")] =
            json!({"rule": rule, "service": name, "entryPoints": ["https"], "tls": {}});
        services[&name] = json!({"loadBalancer": {"servers": servers}});
    }
    let certificate = json!({
        "certFile": format!("{dir}/certificate.pem"),
        "keyFile": format!("{dir}/key.pem"),
    });
    let routes = json!({
        "http": {"routers": routers, "services": services},
        "tls": {"certificates": [certificate]},
    });
    (settings, routes)
}
