//! A DNS client and a DNS server over UDP (RFC 1035, RFC 3596). `skep-testbox resolve` is the client, and can
//! print each change of a name's addresses. `skep-testbox names` is the server, and answers from a fixed
//! table.
//!
//! libc's resolver is not used, because it does not work in a static program and hides the server's exact
//! answer.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use crate::arguments::Arguments;
use crate::json::{self, unix_ms};

/// Record types: IPv4 and IPv6 addresses.
pub const A: u8 = 1;
pub const AAAA: u8 = 28;

/// `resolve NAME`: prints `{"name":..,"unix_ms":..,"addresses":[..]}`, once or at each change.
pub fn resolve(arguments: &Arguments<'_>) -> Result<(), String> {
    let name = arguments.first()?;
    let server = arguments
        .value("--server")
        .map(|text| text.parse::<IpAddr>())
        .transpose();
    let server = server.map_err(|error| format!("--server: {error}"))?;
    let kind = match arguments.value("--type") {
        None | Some("A") => A,
        Some("AAAA") => AAAA,
        Some(other) => return Err(format!("--type: {other} is not known")),
    };
    let timeout = Duration::from_millis(arguments.number("--timeout-ms", 5000));
    let Some(seconds) = arguments
        .value("--watch")
        .and_then(|text| text.parse::<u64>().ok())
    else {
        print(name, &lookup(name, kind, server, timeout)?);
        return Ok(());
    };
    let start = Instant::now();
    let mut last = None;
    while start.elapsed() < Duration::from_secs(seconds) {
        // A query without a response is ignored. NXDOMAIN is not expected here.
        let Ok(mut now) = lookup(name, kind, server, timeout) else {
            continue;
        };
        now.sort();
        if last.as_ref() != Some(&now) {
            print(name, &now);
            last = Some(now);
        }
        std::thread::sleep(WATCH_INTERVAL);
    }
    Ok(())
}

const WATCH_INTERVAL: Duration = Duration::from_millis(20);

fn print(name: &str, addresses: &[IpAddr]) {
    let list: Vec<String> = addresses
        .iter()
        .map(|address| json::string(&address.to_string()))
        .collect();
    println!(
        "{{\"name\":{},\"unix_ms\":{},\"addresses\":[{}]}}",
        json::string(name),
        unix_ms(),
        list.join(",")
    );
}

fn nameserver() -> Result<IpAddr, String> {
    let text =
        std::fs::read_to_string("/etc/resolv.conf").map_err(|error| format!("/etc/resolv.conf: {error}"))?;
    text.lines()
        .filter_map(|line| line.strip_prefix("nameserver"))
        .find_map(|rest| rest.trim().parse().ok())
        .ok_or_else(|| "no nameserver in /etc/resolv.conf".to_string())
}

/// Resolves the records of one type for `name`. A response code other than 0 is an error that names the code.
pub fn lookup(
    name: &str,
    kind: u8,
    server: Option<IpAddr>,
    timeout: Duration,
) -> Result<Vec<IpAddr>, String> {
    let server = server.map_or_else(nameserver, Ok)?;
    let socket = UdpSocket::bind("0.0.0.0:0").map_err(|error| format!("UDP socket: {error}"))?;
    socket
        .set_read_timeout(Some(timeout))
        .map_err(|error| error.to_string())?;
    socket
        .connect((server, 53))
        .map_err(|error| format!("{server}: {error}"))?;
    let id = std::process::id().to_be_bytes();
    let query = query(name, kind, [id[2], id[3]])?;
    socket
        .send(&query)
        .map_err(|error| format!("ask {server}: {error}"))?;
    let mut buffer = [0; 4096];
    let length = socket
        .recv(&mut buffer)
        .map_err(|error| format!("no response from {server}: {error}"))?;
    parse(&buffer[..length]).map_err(|reason| format!("{name}: {reason}"))
}

/// Builds a query for the records of this type for `name`.
pub fn query(name: &str, kind: u8, id: [u8; 2]) -> Result<Vec<u8>, String> {
    let mut message = vec![id[0], id[1], 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.trim_end_matches('.').split('.') {
        let length = u8::try_from(label.len())
            .ok()
            .filter(|length| (1..64).contains(length));
        message.push(length.ok_or_else(|| format!("{name}: bad label"))?);
        message.extend_from_slice(label.as_bytes());
    }
    message.extend_from_slice(&[0, 0, kind, 0, 1]);
    Ok(message)
}

fn parse(message: &[u8]) -> Result<Vec<IpAddr>, String> {
    read_answers(message).ok_or_else(|| "malformed answer".to_string())?
}

fn read_answers(message: &[u8]) -> Option<Result<Vec<IpAddr>, String>> {
    match message.get(3)? & 15 {
        0 => {}
        3 => return Some(Err("NXDOMAIN".to_string())),
        code => return Some(Err(format!("answer code {code}"))),
    }
    let answers = u16::from_be_bytes([*message.get(6)?, *message.get(7)?]);
    let mut at = skip_name(message, 12)? + 4;
    let mut addresses = Vec::new();
    for _ in 0..answers {
        at = skip_name(message, at)?;
        let record = message.get(at..at + 10)?;
        let length = usize::from(u16::from_be_bytes([record[8], record[9]]));
        let data = message.get(at + 10..at + 10 + length)?;
        if record[..2] == [0, A] {
            addresses.push(Ipv4Addr::from(<[u8; 4]>::try_from(data).ok()?).into());
        } else if record[..2] == [0, AAAA] {
            addresses.push(Ipv6Addr::from(<[u8; 16]>::try_from(data).ok()?).into());
        }
        at += 10 + length;
    }
    Some(Ok(addresses))
}

fn skip_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            length if length >= 192 => return Some(at + 2),
            length => at += usize::from(length) + 1,
        }
    }
}

/// `names 'a.example 203.0.113.1 b.example 203.0.113.2'`: answers those names, NXDOMAIN to others.
pub fn serve(arguments: &Arguments<'_>) -> Result<(), String> {
    let words: Vec<&str> = arguments.first()?.split_whitespace().collect();
    let mut table = Vec::new();
    for pair in words.as_chunks::<2>().0 {
        let address: IpAddr = pair[1].parse().map_err(|error| format!("{}: {error}", pair[1]))?;
        let (kind, octets) = match address {
            IpAddr::V4(address) => (A, address.octets().to_vec()),
            IpAddr::V6(address) => (AAAA, address.octets().to_vec()),
        };
        let mut record = vec![0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 5, 0, octets.len() as u8];
        record.extend(octets);
        table.push((query(pair[0], kind, [0, 0])?[12..].to_vec(), record));
    }
    // Binds to one address. Otherwise a response could leave from another address of the machine.
    let address = arguments.value("--listen").unwrap_or("0.0.0.0");
    let socket = UdpSocket::bind((address, 53)).map_err(|error| format!("bind UDP {address}:53: {error}"))?;
    let mut buffer = [0; 4096];
    loop {
        let (length, client) = socket
            .recv_from(&mut buffer)
            .map_err(|error| format!("receive: {error}"))?;
        let Some(question) = buffer[..length].get(12..).and_then(|rest| {
            let end = skip_name(rest, 0)? + 4;
            rest.get(..end)
        }) else {
            continue;
        };
        let found = table.iter().find(|(name, _)| name.eq_ignore_ascii_case(question));
        let code = if found.is_some() { 0 } else { 3 };
        let mut response = vec![
            buffer[0],
            buffer[1],
            0x81,
            0x80 | code,
            0,
            1,
            0,
            u8::from(found.is_some()),
            0,
            0,
            0,
            0,
        ];
        response.extend_from_slice(question);
        if let Some((_, record)) = found {
            response.extend_from_slice(record);
        }
        socket
            .send_to(&response, client)
            .map_err(|error| format!("answer to {client}: {error}"))?;
    }
}

/// Parses `ADDRESS:PORT`, or resolves `NAME:PORT`.
pub fn parse_address(host: String) -> Result<SocketAddr, String> {
    if let Ok(address) = host.parse() {
        return Ok(address);
    }
    let (name, port) = host.rsplit_once(':').ok_or_else(|| format!("{host}: no port"))?;
    let port: u16 = port.parse().map_err(|error| format!("{host}: port: {error}"))?;
    let ip = *lookup(name, A, None, Duration::from_secs(5))?
        .first()
        .ok_or_else(|| format!("{name}: no address"))?;
    Ok((ip, port).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_parses_server_response() {
        let question = query("web.example", A, [1, 2]).unwrap();
        let mut response = vec![1, 2, 0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
        response.extend_from_slice(&question[12..]);
        response.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4, 10, 0, 0, 2]);
        assert_eq!(parse(&response), Ok(vec![Ipv4Addr::new(10, 0, 0, 2).into()]));
    }

    #[test]
    fn refusal_and_truncated_message_are_errors() {
        assert_eq!(
            parse(&[0, 0, 0x81, 0x83, 0, 1, 0, 0, 0, 0, 0, 0]),
            Err("NXDOMAIN".to_string())
        );
        assert!(parse(&[0, 0, 0x81, 0x80, 0, 1, 0, 1]).is_err());
        assert!(query("a..b", A, [0, 0]).is_err());
    }
}
