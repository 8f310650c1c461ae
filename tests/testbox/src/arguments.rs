//! The commands and options of `skep-testbox`, and how a command reads its options.

pub const USAGE: &str = "usage: skep-testbox <command>
  serve [--port N] [--address ADDRESS]
                              HTTP and UDP echo on N (default 80): who am I, whom do I see; with '::' as address
                              it answers IPv6 clients, too
  get URL [--count N] [--interval-ms N] [--timeout-ms N] [--proxy-for IPV4]
                              N requests, one started every interval, until SIGTERM; one JSON line each. With
                              --proxy-for, a PROXY header names that client
  stream URL --seconds N      read lines for N seconds; prints the longest gap
  udp ADDRESS:PORT [--count N] [--timeout-ms N] [--source-port N]
                              the same as get, one datagram each
  discover ADDRESS:PORT --source ADDRESS
                              one broadcast or multicast datagram; the address of each other host that replies
  session ADDRESS:PORT --kind echo|idle|stream|udp [--count N] [--seconds N] [--interval-ms N] [--rate BYTES/S]
          [--source ADDRESS] [--grace-ms N]
                              N long-lived sessions; one JSON line when all are open, one for each at the end
  websocket ADDRESS:PORT [--host NAME] [--count N] [--seconds N]
                              N WebSocket sessions; one JSON line when all are open, one for each at the end
  connect ADDRESS:PORT [--rate N] [--seconds N] [--timeout-ms N]
                              N connects a second, whatever becomes of the others; a JSON line for each that
                              failed, and a summary
  load ADDRESS:PORT --kind stream|requests|connects|datagrams|questions [--flows N] [--ms N] [--cpu N] [--name NAME]
                              as much as goes through to a target (of questions for NAME: to a name server); a JSON
                              line with what it took
  pair ADDRESS:PORT --netns PATH --port N --kind requests|connects|datagrams|stream|download [--ms N] [--cpu N]
                              like load, but the same thread also serves port N in the network namespace PATH
  target [--port N] [--listen ADDRESS] [--cpu N]
                              what load is aimed at (port 9000)
  awake --cpu N               keeps a processor busy without getting in anybody's way, until it is killed
  answers ADDRESS --port N [--interval-ms N] [--seconds N]
                              a datagram each interval; prints the longest time without an answer
  arp --address ADDRESS ... [--seconds N]
                              who answers ARP for the addresses, or announces one; a JSON line each time
  overhear --text TEXT        how many frames that pass hold the text, until SIGTERM
  resolve NAME [--type A|AAAA] [--watch SECONDS] [--server ADDRESS] [--timeout-ms N]
                              addresses of NAME (IPv4, unless told otherwise), by the first nameserver of /etc/resolv.conf; with --watch
                              a line each time the answer is another
  names TABLE [--listen ADDRESS]
                              a name server on port 53; TABLE is 'name address name address ...'
  registry DIRECTORY --auth BASE64 [--port N]
                              images for 'docker pull' (port 5000), by basic authentication
  init ...                    first process of a test node
  cable --line PIPE --port NAME
                              sets a switch port down when the node behind it dies";

/// The arguments after the command. There are few enough options to look them up by hand.
pub struct Arguments<'a>(pub &'a [String]);

impl Arguments<'_> {
    /// The value after `name`.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.values(name).into_iter().next()
    }

    /// Every value after an occurrence of `name`.
    pub fn values(&self, name: &str) -> Vec<&str> {
        self.0
            .windows(2)
            .filter(|pair| pair[0] == name)
            .map(|pair| pair[1].as_str())
            .collect()
    }

    /// A number after `name`, or `default` where it is missing or no number.
    pub fn number<T: std::str::FromStr>(&self, name: &str, default: T) -> T {
        self.value(name)
            .and_then(|text| text.parse().ok())
            .unwrap_or(default)
    }

    /// The first argument, which has no name.
    pub fn first(&self) -> Result<&str, String> {
        self.0
            .first()
            .map(String::as_str)
            .ok_or_else(|| USAGE.to_string())
    }
}
