//! A DNS client for the DNS challenge. It finds the zone of a name, follows CNAME records, and checks that
//! all name servers of a zone have a TXT record.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::ProtoError;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use skep_common::address::wildcard;
use skep_common::text_file;
use skep_dns::core::resolv_conf::parse_nameservers;
use skep_dns::round_trip_tcp;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::core::names::suffixes;

const PORT: u16 = 53;
const RESOLV_CONF: &str = "/etc/resolv.conf";
const UDP_TIMEOUT: Duration = Duration::from_secs(2);
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// The max size of a UDP response to a query without EDNS (RFC 1035, 4.2.1).
const MAX_UDP_SIZE: usize = 512;
const MAX_CNAMES: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error("read {RESOLV_CONF}")]
    ResolvConf(#[source] io::Error),
    #[error("there is no server to query for {0}")]
    NoServer(String),
    #[error("invalid DNS name or message")]
    Encode(#[from] ProtoError),
    #[error("query {server}")]
    Exchange { server: SocketAddr, source: io::Error },
    #[error("{server} responds to a query for {name} with: {code}")]
    Response {
        server: SocketAddr,
        name: String,
        code: ResponseCode,
    },
    #[error("no zone contains {0}")]
    NoZone(String),
    #[error("{0} starts a chain of more than {MAX_CNAMES} CNAME records")]
    CnameLoop(String),
    #[error("the name server {server} has no TXT record {name} with the challenge's value")]
    Missing { server: String, name: String },
    #[error(
        "the name server {server} has a CNAME for {name}: --follow-cname writes the record to its target"
    )]
    Alias { server: String, name: String },
}

/// Sends each query to the first of its servers that can answer it. Names have no final dot.
pub struct DnsClient(pub Vec<SocketAddr>);

impl DnsClient {
    /// Creates a client for the resolver at `address`, or for the host's resolvers if `address` is `None`.
    pub async fn resolver(address: Option<SocketAddr>) -> Result<DnsClient, DnsError> {
        if let Some(address) = address {
            return Ok(DnsClient(vec![address]));
        }
        let text = text_file::decode(&tokio::fs::read(RESOLV_CONF).await.map_err(DnsError::ResolvConf)?);
        Ok(DnsClient(parse_nameservers(&text, |_| None)))
    }

    /// Returns the answers that belong to the name itself, and not to the target of its CNAME.
    async fn query(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, DnsError> {
        let owner = absolute(name)?;
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(Query::query(owner.clone(), kind));
        let mut last_error = DnsError::NoServer(name.to_string());
        for &server in &self.0 {
            last_error = match exchange(server, &request).await {
                Ok(response) => match response.metadata.response_code {
                    ResponseCode::NoError | ResponseCode::NXDomain => {
                        let own = response.answers.into_iter().filter(|record| record.name == owner);
                        return Ok(own.map(|record| record.data).collect());
                    }
                    code => DnsError::Response {
                        server,
                        name: name.to_string(),
                        code,
                    },
                },
                Err(error) => error,
            };
        }
        Err(last_error)
    }

    /// Returns the closest domain that has an SOA record.
    pub async fn zone<'a>(&self, name: &'a str) -> Result<&'a str, DnsError> {
        for domain in suffixes(name) {
            let answers = self.query(domain, RecordType::SOA).await?;
            if answers.iter().any(|answer| matches!(answer, RData::SOA(_))) {
                return Ok(domain);
            }
        }
        Err(DnsError::NoZone(name.to_string()))
    }

    /// Returns the end of the CNAME chain that starts at `start`, or `start` if it has no CNAME record.
    pub async fn follow_cname(&self, start: &str) -> Result<String, DnsError> {
        let mut name = start.to_string();
        for _ in 0..=MAX_CNAMES {
            match self.query(&name, RecordType::CNAME).await?.first() {
                Some(RData::CNAME(target)) => name = relative(&target.0),
                _ => return Ok(name),
            }
        }
        Err(DnsError::CnameLoop(start.to_string()))
    }

    /// Checks that each name server of the zone has the TXT record, because the ACME server may query any of
    /// them. They are asked directly, because a resolver could have cached the record's absence.
    pub async fn check_txt(&self, name: &str, value: &str) -> Result<(), DnsError> {
        let answers = self.query(self.zone(name).await?, RecordType::NS).await?;
        let mut servers: Vec<String> = answers
            .iter()
            .filter_map(|answer| match answer {
                RData::NS(server) => Some(relative(&server.0)),
                _ => None,
            })
            .collect();
        if servers.is_empty() {
            return Err(DnsError::NoServer(name.to_string()));
        }
        // Resolvers shuffle their answers. Sort the servers, so that the stored error message does not change
        // between polls.
        servers.sort();
        for server in servers {
            let client = self.name_server(&server).await?;
            let answers = client.query(name, RecordType::TXT).await?;
            let is_value = |answer: &RData| matches!(answer, RData::TXT(txt) if txt.txt_data.concat() == value.as_bytes());
            if !answers.iter().any(is_value) {
                let name = name.to_string();
                return Err(match answers.first() {
                    Some(RData::CNAME(_)) => DnsError::Alias { server, name },
                    _ => DnsError::Missing { server, name },
                });
            }
        }
        Ok(())
    }

    /// A client of the name server with this host name.
    async fn name_server(&self, host: &str) -> Result<DnsClient, DnsError> {
        let host = self.follow_cname(host).await?;
        let mut servers = Vec::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            let answers = self.query(&host, kind).await?;
            let addresses = answers.iter().filter_map(RData::ip_addr);
            servers.extend(addresses.map(|address| SocketAddr::new(address, PORT)));
        }
        servers.sort();
        Ok(DnsClient(servers))
    }
}

pub fn absolute(name: &str) -> Result<Name, ProtoError> {
    Name::from_ascii(format!("{name}."))
}

fn relative(name: &Name) -> String {
    name.to_lowercase().to_ascii().trim_end_matches('.').to_string()
}

/// Sends a query by UDP. Falls back to TCP if UDP yields no complete response.
async fn exchange(server: SocketAddr, request: &Message) -> Result<Message, DnsError> {
    let bytes = request.to_vec()?;
    let by_udp = async {
        let socket = UdpSocket::bind((wildcard(server.ip()), 0)).await?;
        socket.connect(server).await?;
        socket.send(&bytes).await?;
        let mut buffer = [0; MAX_UDP_SIZE];
        let length = socket.recv(&mut buffer).await?;
        decode(&buffer[..length], request)
    };
    match timeout(UDP_TIMEOUT, by_udp).await {
        Ok(Ok(response)) if !response.metadata.truncation => Ok(response),
        _ => exchange_by_tcp(server, request).await,
    }
}

pub async fn exchange_by_tcp(server: SocketAddr, request: &Message) -> Result<Message, DnsError> {
    let bytes = request.to_vec()?;
    let by_tcp = async {
        let stream = TcpStream::connect(server).await?;
        decode(&round_trip_tcp(stream, &bytes).await?, request)
    };
    let response = timeout(TCP_TIMEOUT, by_tcp).await;
    response
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|source| DnsError::Exchange { server, source })
}

fn decode(bytes: &[u8], request: &Message) -> io::Result<Message> {
    let response = Message::from_vec(bytes).map_err(io::Error::other)?;
    if response.metadata.id != request.metadata.id {
        return Err(io::Error::other("the response is for another request"));
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::error_format::chain;

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        let error = DnsClient(vec![server]).zone("example.com").await.unwrap_err();
        assert_eq!(chain(&error), format!("query {server}: timed out"));
    }
}
