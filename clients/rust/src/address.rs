//! Where a node is: a server, the primary that Sentinels name, or a cluster.

mod access;
#[cfg(feature = "tls")]
mod pem;
mod query;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redis::cluster::{ClusterClient, ClusterClientBuilder};
use redis::io::tcp::{TcpSettings, socket2::TcpKeepalive};
use redis::sentinel::SentinelClient;
use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisError};
use redislock_engine::Error;

pub(crate) use self::access::{Access, Login};
use self::query::Query;

const SENTINEL_SCHEMES: [&str; 2] = ["redis-sentinel://", "rediss-sentinel://"];
const CLUSTER_SCHEMES: [&str; 2] = ["redis-cluster://", "rediss-cluster://"];

/// What may stand between two nodes. Some readers of environment files leave the quotes in a value.
const BETWEEN: [char; 8] = [',', ';', ' ', '\t', '\r', '\n', '"', '\''];

/// How long a connection may say nothing before the system asks the other side for a sign of life. A request that
/// blocks says nothing, and firewalls forget such a connection after some minutes: the grant would never arrive.
const QUIET: Duration = Duration::from_secs(30);

/// One voter.
#[derive(Clone)]
pub(crate) struct Address {
    /// Without a login.
    pub(crate) name: String,
    pub(crate) place: Place,
    /// The database, where it is known: a client for Sentinels does not tell it.
    pub(crate) db: Option<i64>,
    /// Whether it comes from a URL, and not from a client that has its own logins and certificates.
    is_url: bool,
}

#[derive(Clone)]
pub(crate) enum Place {
    Server(Box<ConnectionInfo>),
    Sentinels(Sentinels),
    Cluster(Seeds),
}

/// Who is asked for the primary.
#[derive(Clone)]
pub(crate) enum Sentinels {
    Listed {
        sentinels: Vec<ConnectionInfo>,
        service: String,
        /// The settings for the primary, with any address.
        primary: Box<ConnectionInfo>,
    },
    Client(Arc<tokio::sync::Mutex<SentinelClient>>),
}

/// The members of a cluster that the program has named.
#[derive(Clone)]
pub(crate) enum Seeds {
    Listed(Vec<ConnectionInfo>),
    Client(Box<ClusterClient>),
}

impl Address {
    /// Reads one node, as [`LockerBuilder::node`](crate::LockerBuilder::node) describes it.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        match &node_urls(text)?[..] {
            [url] => Self::of_url(url),
            urls => Err(wrong(format!("one node is expected, not {}", urls.len()))),
        }
    }

    fn of_url(url: &str) -> Result<Self, Error> {
        let (scheme, rest) = split_scheme(url);
        if scheme.contains("unix") {
            query::check_socket(url)?;
            return Ok(Self { is_url: true, ..Self::client(server(url)?) });
        }

        let (login, rest) = split_login(rest);
        let (hosts, rest) = split_path(rest);
        let (rest, fragment) = rest.split_at(rest.find('#').unwrap_or(rest.len()));
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let url = Url { scheme: &scheme, login, hosts, path, fragment, query: Query::parse(query, &scheme)? };

        if SENTINEL_SCHEMES.contains(&url.scheme) {
            url.sentinels()
        } else if CLUSTER_SCHEMES.contains(&url.scheme) {
            url.cluster()
        } else {
            Ok(Self { is_url: true, ..Self::client(url.server(hosts, path)?) })
        }
    }

    pub(crate) fn client(info: ConnectionInfo) -> Self {
        let place = match info.addr() {
            ConnectionAddr::Tcp(host, port) => format!("redis://{}", host_and_port(host, *port)),
            ConnectionAddr::TcpTls { host, port, .. } => format!("rediss://{}", host_and_port(host, *port)),
            other => format!("unix://{other}"),
        };
        let db = info.redis_settings().db();
        let name = if db == 0 { place } else { format!("{place}/{db}") };
        Self { name, place: Place::Server(Box::new(info)), db: Some(db), is_url: false }
    }

    pub(crate) fn sentinel(name: String, client: SentinelClient) -> Self {
        let sentinels = Sentinels::Client(Arc::new(tokio::sync::Mutex::new(client)));
        Self { name, place: Place::Sentinels(sentinels), db: None, is_url: false }
    }

    pub(crate) fn cluster(name: String, settings: ClusterClientBuilder) -> Result<Self, Error> {
        let client =
            settings.tcp_settings(TcpSettings::default().set_nodelay(true)).build().map_err(unreadable)?;
        Ok(Self { name, place: Place::Cluster(Seeds::Client(Box::new(client))), db: Some(0), is_url: false })
    }

    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self.place, Place::Cluster(_))
    }

    /// All clients take the nodes in this order: by host and port as written, whatever the scheme and the login.
    pub(crate) fn order(&self) -> (&str, u16, &str) {
        let place = self.name.split_once("://").map_or(self.name.as_str(), |(_, place)| place);
        let first = place.split([',', '/']).next().unwrap_or_default();
        match first.rsplit_once(':') {
            Some((host, port)) => (host.trim_matches(['[', ']']), port.parse().unwrap_or(0), place),
            None => (first, 0, place),
        }
    }
}

/// The parts of a URL for TCP.
struct Url<'a> {
    scheme: &'a str,
    /// With its `@`.
    login: &'a str,
    hosts: &'a str,
    path: &'a str,
    fragment: &'a str,
    query: Query,
}

impl Url<'_> {
    /// The scheme of each single server.
    fn transport(&self) -> String {
        self.scheme.replace("-sentinel", "").replace("-cluster", "")
    }

    fn server(&self, host: &str, path: &str) -> Result<ConnectionInfo, Error> {
        let info = server(&format!("{}{}{host}{path}{}", self.transport(), self.login, self.fragment))?;
        self.query.apply_to_server(info, !path.trim_matches('/').is_empty())
    }

    fn cluster(&self) -> Result<Address, Error> {
        let seeds = self.hosts.split(',').map(|host| self.server(host, self.path));
        let seeds = seeds.collect::<Result<Vec<_>, _>>()?;

        Ok(Address {
            name: format!("{}{}", self.scheme, list(&seeds)),
            db: seeds.first().map(|seed| seed.redis_settings().db()),
            place: Place::Cluster(Seeds::Listed(seeds)),
            is_url: true,
        })
    }

    fn sentinels(&self) -> Result<Address, Error> {
        let path = self.path.strip_prefix('/').unwrap_or_default();
        let (service, db) = path.split_at(path.find('/').unwrap_or(path.len()));
        if service.is_empty() {
            return Err(wrong("a Sentinel URL ends with /service"));
        }

        let sentinel = |host| {
            let info = server(&format!("{}{host}{}", self.transport(), self.fragment))?;
            Ok(self.query.apply_to_sentinel(info))
        };
        let sentinels = self.hosts.split(',').map(sentinel).collect::<Result<Vec<_>, Error>>()?;
        let primary = Box::new(self.server("localhost", db)?);

        Ok(Address {
            name: format!("{}{}/{service}", self.scheme, list(&sentinels)),
            db: Some(primary.redis_settings().db()),
            place: Place::Sentinels(Sentinels::Listed { sentinels, service: service.to_owned(), primary }),
            is_url: true,
        })
    }
}

/// The same settings for another host and port.
pub(crate) fn moved_to(info: &ConnectionInfo, new_host: &str, new_port: u16) -> ConnectionInfo {
    let mut address = info.addr().clone();
    if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } = &mut address {
        if !new_host.is_empty() {
            new_host.clone_into(host);
        }
        *port = new_port;
    }
    info.clone().set_addr(address)
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// These settings, with signs of life where they say nothing about them.
pub(crate) fn kept_alive(settings: TcpSettings) -> TcpSettings {
    if settings.keepalive().is_some() {
        return settings;
    }
    let keepalive = TcpKeepalive::new().with_time(QUIET);
    // How soon it asks again. Not every system can set this.
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "macos", windows))]
    let keepalive = keepalive.with_interval(Duration::from_secs(5));
    settings.set_keepalive(keepalive)
}

/// Splits a list of nodes as [`Locker::connect`](crate::Locker::connect) does, and returns the full URL of each, with its login.
///
/// Commas, semicolons or spaces separate the nodes, and quotes around them are ignored. `host` and `host:port` mean
/// `redis://`, and `/path` means `unix://`. A node that follows a cluster, a socket or a password parameter needs
/// its scheme. A Sentinel without a port is asked at 26379, and then at 6379.
///
/// # Errors
/// [`Error::Configuration`] names the node that can't be read, without its password.
///
/// ```
/// let urls = redislock_client::node_urls("a:7000, redis-cluster://b,c")?;
/// assert_eq!(urls, ["redis://a:7000", "redis-cluster://b,c"]);
/// # Ok::<(), redislock_client::Error>(())
/// ```
pub fn node_urls(text: &str) -> Result<Vec<String>, Error> {
    let mut urls = Vec::new();
    let mut text = text.trim_matches(BETWEEN);
    while !text.is_empty() {
        let (node, rest) = text.split_at(end_of_node(text));
        let node = node.trim_end_matches(BETWEEN);
        let url = full_url(node).and_then(|url| Address::of_url(&url).map(|_| url));
        urls.push(url.map_err(|why| wrong(format!("{:?} is not a node: {why}", without_password(node))))?);
        text = rest.trim_start_matches(BETWEEN);
    }
    Ok(urls)
}

/// Where the first node of a text ends. Its passwords, its hosts and the path of its socket may contain separators.
fn end_of_node(text: &str) -> usize {
    let mut gaps = text.match_indices(BETWEEN).map(|(at, _)| at);
    let next_url = gaps.clone().find(|at| !split_scheme(&text[at + 1..]).0.is_empty()).unwrap_or(text.len());
    let (scheme, rest) = split_scheme(&text[..next_url]);
    let (_, place) = split_login(rest);
    let tail = match scheme.as_str() {
        scheme if SENTINEL_SCHEMES.contains(&scheme) || CLUSTER_SCHEMES.contains(&scheme) => {
            split_path(place).1
        }
        scheme if scheme.contains("unix") => "",
        _ => place,
    };

    // The rest of a password must not be taken for a host, which would be looked up and shown.
    let query = tail.split(BETWEEN).next().and_then(|word| word.split_once('?'));
    if query.is_some_and(|(_, query)| query::has_password(query)) {
        return next_url;
    }

    gaps.find(|at| *at >= next_url - tail.len()).unwrap_or(next_url)
}

fn full_url(node: &str) -> Result<String, Error> {
    let (scheme, rest) = split_scheme(node);
    let (login, place) = split_login(rest);
    let (hosts, path) = split_path(place);
    let hosts: Vec<_> = hosts.split(BETWEEN).filter(|host| !host.is_empty()).collect();
    match scheme.as_str() {
        "" if node.starts_with('/') => Ok(format!("unix://{node}")),
        scheme if scheme.contains("unix") => Ok(node.to_owned()),
        _ if login.contains(['#', '/', '?']) => {
            Err(wrong("percent-encode its password: # is %23, / is %2F, ? is %3F"))
        }
        "" if !login.is_empty() => Err(wrong("write redis:// in front of a login")),
        _ if !hosts.iter().all(|host| is_host(host)) => {
            Err(wrong("write HOST:PORT, or [ADDRESS]:PORT for IPv6"))
        }
        "" => Ok(format!("redis://{node}")),
        _ if SENTINEL_SCHEMES.contains(&scheme.as_str()) => {
            let ports = |host: &&str| match host.ends_with(']') || !host.contains(':') {
                true => format!("{host}:26379,{host}:6379"),
                false => host.to_string(),
            };
            Ok(format!("{scheme}{login}{}{path}", hosts.iter().map(ports).collect::<Vec<_>>().join(",")))
        }
        _ => Ok(format!("{scheme}{login}{}{path}", hosts.join(","))),
    }
}

/// The redis crate takes nearly any text for a host: also a port alone, or a variable that nobody has expanded.
fn is_host(text: &str) -> bool {
    let host = text.rsplit_once(':').map_or(text, |(host, _)| host);
    let is_name = host.chars().all(|letter| letter.is_alphanumeric() || "-._".contains(letter));
    text.starts_with('[') || (is_name && !host.is_empty() && text.parse::<u16>().is_err())
}

/// Returns a node as a message may show it, even if it can't be read.
pub fn without_password(node: &str) -> String {
    let (scheme, rest) = split_scheme(node);
    // `?pass=...` of a socket, or `password=...` as other clients have it.
    if let Some((start, _)) = rest.split_once('=').filter(|_| rest.starts_with('/') || !rest.contains('@')) {
        return format!("{}=***", without_password(&format!("{scheme}{start}")));
    }
    let is_port = |text: &str| split_path(text).0.bytes().all(|byte| byte.is_ascii_digit());
    match (rest.rsplit_once('@'), rest.split_once(':')) {
        (Some((before, _)), _) if before.contains('?') && before.contains('=') => format!("{scheme}***"),
        (Some((_, place)), _) => format!("{scheme}***@{}", without_password(place)),
        // An environment file cuts a URL at a `#` in its password.
        (_, Some((user, _)))
            if !scheme.is_empty() && (user.is_empty() || !rest.rsplit(':').take(1).all(is_port)) =>
        {
            format!("{scheme}{user}:***")
        }
        _ => node.to_owned(),
    }
}

/// The scheme in small letters, with its slashes, and what follows it. The scheme is empty if the text has none.
fn split_scheme(text: &str) -> (String, &str) {
    let rest = text.trim_start_matches(|letter: char| letter.is_ascii_alphabetic() || "+-".contains(letter));
    let rest = rest.strip_prefix("://").or(rest.strip_prefix(":/")).unwrap_or(text);
    (text[..text.len() - rest.len()].to_ascii_lowercase(), rest)
}

fn split_path(place: &str) -> (&str, &str) {
    place.split_at(place.find(['/', '?', '#']).unwrap_or(place.len()))
}

/// As a URL has them: an IPv6 address stands in brackets.
pub(crate) fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn list(servers: &[ConnectionInfo]) -> String {
    let name = |server: &ConnectionInfo| match server.addr() {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
            host_and_port(host, *port)
        }
        other => other.to_string(),
    };
    servers.iter().map(name).collect::<Vec<_>>().join(",")
}

fn split_login(rest: &str) -> (&str, &str) {
    match rest.rfind('@') {
        Some(at) => rest.split_at(at + 1),
        None => ("", rest),
    }
}

fn server(url: &str) -> Result<ConnectionInfo, Error> {
    let info = url.into_connection_info().map_err(unreadable)?;
    Ok(info.set_tcp_settings(TcpSettings::default().set_nodelay(true)))
}

fn unreadable(error: RedisError) -> Error {
    wrong(format!("a URL looks like redis://HOST:PORT ({error})"))
}

fn wrong(why: impl Into<String>) -> Error {
    Error::Configuration(why.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_and_shown_without_secrets() {
        for (url, shown) in [
            ("redis://localhost", "redis://localhost:6379"),
            ("redis://u:p@localhost:1234/3", "redis://localhost:1234/3"),
            ("redis-sentinel://:pw@a:26379,b:26380/main/2", "redis-sentinel://a:26379,b:26380/main"),
            ("redis-cluster://u:p@a:7000,b:7001", "redis-cluster://a:7000,b:7001"),
        ] {
            assert_eq!(Address::parse(url).unwrap().name, shown);
        }
    }

    #[test]
    fn a_query_is_understood() {
        for (url, db, user, password) in [
            ("redis://h:1?db=2", 2, None, None),
            ("h:1/?database=2&socket_timeout=5&ssl=false", 2, None, None),
            ("redis://h/2?db=2&protocol=resp3", 2, None, None),
            ("redis://h?username=u&password=a%40b", 0, Some("u"), Some("a@b")),
            ("redis://h?password=a;b,c", 0, None, Some("a;b,c")),
            ("redis-sentinel://:p@h/main?db=3&sentinel_password=s", 3, None, Some("p")),
            ("redis-cluster://a,b?password=p", 0, None, Some("p")),
        ] {
            let address = Address::parse(url).unwrap();
            let info = match &address.place {
                Place::Server(info) | Place::Sentinels(Sentinels::Listed { primary: info, .. }) => &**info,
                Place::Cluster(Seeds::Listed(seeds)) => &seeds[1],
                _ => unreachable!("it is a URL"),
            };

            let settings = info.redis_settings();
            assert_eq!(
                (settings.db(), settings.username(), settings.password()),
                (db, user, password),
                "{url}"
            );
            assert_eq!(address.db, Some(db), "{url}");
        }
    }

    #[test]
    fn nodes_are_ordered_by_host_and_port_as_written() {
        let mut nodes: Vec<_> =
            ["redis://b:900/1", "redis-cluster://u:p@b:80,a:1", "redis://b:1000", "redis://a"]
                .iter()
                .map(|url| Address::parse(url).unwrap())
                .collect();
        nodes.sort_by(|a, b| a.order().cmp(&b.order()));
        let names: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(
            names,
            ["redis://a:6379", "redis-cluster://b:80,a:1", "redis://b:900/1", "redis://b:1000"]
        );
    }

    #[test]
    fn nodes_are_read_as_people_write_them() {
        for (text, names) in [
            ("localhost:7600", "redis://localhost:7600"),
            ("redis", "redis://redis:6379"),
            ("redis:7000/2", "redis://redis:7000/2"),
            ("REDIS://a:1\r\n", "redis://a:1"),
            ("\"redis://a:1,redis://b:2\"", "redis://a:1 redis://b:2"),
            ("'a:1', 'b:2',", "redis://a:1 redis://b:2"),
            (" a:1 ;redis://u:p@b:2\tc:3;", "redis://a:1 redis://b:2 redis://c:3"),
            ("[::1]:7600,redis://[::2]", "redis://[::1]:7600 redis://[::2]:6379"),
            ("/run/a.sock,unix:/run/b c.sock", "unix:///run/a.sock unix:///run/b c.sock"),
            ("redis-cluster://a,b", "redis-cluster://a:6379,b:6379"),
            ("redis-cluster://a:1; [::1]:2, redis://c:3", "redis-cluster://a:1,[::1]:2 redis://c:3"),
            ("redis-sentinel://a:1, b:2/main,c:3", "redis-sentinel://a:1,b:2/main redis://c:3"),
            ("redis-sentinel://a,b/main", "redis-sentinel://a:26379,a:6379,b:26379,b:6379/main"),
            (" \"\" ", ""),
        ] {
            let read =
                |text| node_urls(text).unwrap().iter().map(|url| Address::parse(url).unwrap().name).collect();
            let (first, again): (Vec<_>, Vec<_>) = (read(text), read(names));
            assert_eq!(first.join(" "), names, "{text}");
            assert_eq!(again, first, "what is shown can be given again");
        }
    }

    #[test]
    fn separators_in_a_password_belong_to_it() {
        for password in ["a,b", "a;b", "a b", "a'b\"c", "a@b", "1,b", "ä=ö"] {
            for url in [format!("redis://u:{password}@a"), format!("unix:///a?pass={password}")] {
                let urls = node_urls(&format!("{url},redis://b")).unwrap();
                assert_eq!(urls, [&url, "redis://b"]);
                assert_eq!(server(&url).unwrap().redis_settings().password(), Some(password));
            }
        }
    }

    #[test]
    fn a_refusal_names_the_node_without_its_password() {
        for (text, told) in [
            ("", "one node is expected, not 0"),
            ("a,b", "one node is expected, not 2"),
            ("http://localhost", "\"http://localhost\""),
            ("redis://", "\"redis://\""),
            ("redis://h:99999", "\"redis://h:99999\""),
            ("redis-sentinel://a:1,b:2", "\"redis-sentinel://a:1,b:2\" is not a node: a Sentinel URL ends"),
            ("a:7000,7001", "\"7001\""),
            ("${HOST}:1", "\"${HOST}:1\""),
            ("::1:7600", "[ADDRESS]:PORT"),
            ("redis://u:12#secret@a", "\"redis://***@a\" is not a node: percent-encode"),
            ("redis-cluster://:secret/secret=@a,b", "percent-encode"),
            ("redis://u:secret", "\"redis://u:***\""),
            ("u:secret,secret@a", "redis:// in front"),
            ("redis://h?ssl=true", "rediss://"),
            ("redis-cluster://h?tls=1", "rediss-cluster://"),
            ("redis://h?ssl_ca_certs=/ca.crt", "\"ssl_ca_certs\" is not understood"),
            ("redis://h/1?db=2", "two databases"),
            ("redis://h?db=1&db=2", "twice"),
            ("redis://h?db=two", "db is a number"),
            ("redis://:secret@h?password=secret2", "two passwords"),
            ("redis://h?password=secret@secret", "percent-encode"),
            ("redis://h?password=secret&secret", "%26"),
            ("unix:///run/redis.sock?pass=secret&secret", "%26"),
            ("redis://h?sentinel_password=secret", "redis-sentinel://"),
            ("unix:///a?database=2", "\"database\" is not understood"),
            ("a:1,password=secret", "\"password=***\""),
            ("unix:///a?db=x&pass=secret@secret", "\"unix:///a?db=***\""),
        ] {
            let Err(Error::Configuration(message)) = Address::parse(text) else { panic!("{text} was read") };
            assert!(message.contains(told) && !message.contains("secret"), "{text}: {message}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "(redis://|redis-sentinel://|unix:/|[a1ä:/@,; '=#?\\[\\]]){0,12}") {
            for url in node_urls(&text).unwrap_or_default() {
                assert!(url.contains(":/"), "{url}");
            }
        }
    }
}
