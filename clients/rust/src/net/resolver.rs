//! Resolves host names, so that a lookup which outlasts its connection attempt is not wasted.
//!
//! If the first name server is down, the system asks the next one only after 5 seconds. Each attempt to connect could then
//! time out during its lookup, forever. A longer timeout would delay the reaction to an unresponsive server. So a lookup
//! runs on after its attempt has ended, and a later attempt takes the result.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;

use futures_util::FutureExt;
use redis::RedisFuture;
use redis::io::AsyncDNSResolver;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::Instant;

/// The recent lookups of one locker. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Resolver {
    results: watch::Sender<HashMap<Name, Resolved>>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Name {
    host: String,
    port: u16,
}

struct Resolved {
    addresses: Vec<SocketAddr>,
    /// A result is reused for as long as its lookup took. So with a healthy name server, a new address is seen at once.
    expires: Instant,
}

impl Resolver {
    /// Returns the addresses of a host, from whichever lookup ends first.
    ///
    /// It starts one even if another is running, since that one may only have lost a packet.
    pub(crate) async fn addresses(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let name = Name { host: host.to_owned(), port };
        let own_lookup = async { tokio::spawn(self.clone().look_up(name.clone())).await? };

        tokio::select! {
            biased;
            Some(addresses) = self.recent_result(&name) => Ok(addresses),
            result = own_lookup => result,
        }
    }

    /// Waits until there is a result that has not expired.
    async fn recent_result(&self, name: &Name) -> Option<Vec<SocketAddr>> {
        let mut results = self.results.subscribe();
        let recent = results.wait_for(|all| all.get(name).is_some_and(Resolved::is_recent)).await.ok()?;

        Some(recent[name].addresses.clone())
    }

    async fn look_up(self, name: Name) -> io::Result<Vec<SocketAddr>> {
        let began = Instant::now();
        let addresses: Vec<_> = lookup_host((name.host.as_str(), name.port)).await?.collect();
        let resolved = Resolved { addresses: addresses.clone(), expires: Instant::now() + began.elapsed() };

        self.results.send_modify(|all| {
            all.retain(|_, earlier| earlier.is_recent());
            all.insert(name, resolved);
        });
        Ok(addresses)
    }
}

impl Resolved {
    fn is_recent(&self) -> bool {
        Instant::now() < self.expires
    }
}

/// For the connections that the redis crate opens: those with TLS, and those to Sentinels.
impl AsyncDNSResolver for Resolver {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        host: &'b str,
        port: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        async move { Ok(Box::new(self.addresses(host, port).await?.into_iter()) as Box<_>) }.boxed()
    }
}
