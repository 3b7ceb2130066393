//! Which member of a cluster gets a request.
//!
//! Each primary is a server of its own, with its own connections and health, so one that hangs holds up no other. The
//! table of slots comes from `CLUSTER SLOTS`. It is read again after a redirection, and while a member is in doubt.

use std::mem::take;
use std::time::Duration;

use redis::{Value, from_redis_value_ref};
use redislock_redlock::{Ask, Moment, Terms};

use super::{Key, Links, Server};
use crate::commands::Errand;
use crate::engine::context::Context;

const SLOTS: u16 = 16_384;

/// How often the table is read at most.
const REFRESH: Duration = Duration::from_millis(250);

/// How many redirections a request follows. Members may disagree for a moment.
const MOST_REDIRECTS: u32 = 16;

/// The address of a member. An empty host means that of the first address that the program gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// Slots that one primary serves.
pub(crate) struct SlotRange {
    pub(crate) first: u16,
    last: u16,
    pub(crate) primary: Endpoint,
}

pub(super) struct Cluster {
    /// The server of each slot. Where none is known, it is the node's own, which is any member that answers.
    servers: Vec<usize>,
    table: Table,
    pub(super) refresh_at: Option<Moment>,
    refreshed: Moment,
    /// Counts the reads of the table, so that the members are asked in turn.
    refreshes: usize,
}

enum Table {
    Unread,
    /// These requests wait for the first read.
    Reading(Vec<Key>),
    Read,
}

struct Redirect {
    slot: u16,
    to: Endpoint,
    /// `MOVED`, as opposed to `ASK`, which counts for one request.
    is_permanent: bool,
}

impl Links {
    pub(crate) fn make_cluster(&mut self, node: usize) {
        self.nodes[node].cluster = Some(Cluster {
            servers: vec![node; SLOTS.into()],
            table: Table::Unread,
            refresh_at: None,
            refreshed: Moment::default(),
            refreshes: 0,
        });
    }

    /// The server that decides on this lock at this node, as far as is known.
    pub(super) fn server_for(&self, node: usize, terms: &Terms) -> usize {
        match (&self.nodes[node].cluster, terms.keys.first()) {
            (Some(cluster), Some(key)) => cluster.servers[usize::from(slot_of(key))],
            _ => node,
        }
    }

    /// The server for a request; `None` if it is answered already, or has to wait for the table.
    pub(super) fn choose_server(&mut self, key: Key, cx: &mut Context) -> Option<usize> {
        let request = self.requests.get(&key)?;
        let node = request.question.node;

        let server = match (request.target, &mut self.nodes[node].cluster) {
            (Some(target), _) => target,
            (None, None) => node,
            (None, Some(Cluster { table: table @ Table::Unread, .. })) => {
                *table = Table::Reading(vec![key]);
                self.ask_server(node, Some(Errand::Slots), cx);
                return None;
            }
            (None, Some(Cluster { table: Table::Reading(waiting), .. })) => {
                waiting.push(key);
                return None;
            }
            (None, Some(cluster)) => match request.errand {
                Some(Errand::Commands { slot: Some(slot), .. }) => cluster.servers[usize::from(slot)],
                _ if request.question.terms.keys.is_empty() => self.healthy_member(node, 0),
                _ => self.server_for(node, &request.question.terms),
            },
        };

        self.request(key).server = server;
        Some(server)
    }

    /// Whatever came of the first read of the table, the requests go on. Without a table, redirections lead them.
    pub(super) fn send_what_awaited_slots(&mut self, node: usize, cx: &mut Context) {
        let Some(cluster) = &mut self.nodes[node].cluster else { return };
        if let Table::Reading(waiting) = std::mem::replace(&mut cluster.table, Table::Read) {
            for key in waiting {
                self.route(key, cx);
            }
        }
    }

    /// Sends a redirected request to its new server. Otherwise returns its replies.
    pub(super) fn follow_redirect(
        &mut self,
        key: Key,
        replies: Vec<Value>,
        cx: &mut Context,
    ) -> Option<Vec<Value>> {
        let request = self.requests.get_mut(&key)?;
        if self.nodes[request.question.node].cluster.is_none() {
            return Some(replies);
        }

        // Every second reply is that of ASKING.
        let step = if request.follows_ask { 2 } else { 1 };
        let latest: Vec<Value> = replies.into_iter().skip(step - 1).step_by(step).collect();
        let redirect = latest.iter().find_map(Redirect::parse).filter(|_| request.redirects < MOST_REDIRECTS);

        // A caller's command must not run twice, so only the redirected ones are sent again.
        if let Some(Errand::Commands { commands, .. }) =
            request.errand.as_mut().filter(|_| redirect.is_some())
        {
            let again = commands.iter().zip(&latest).filter(|(_, reply)| Redirect::parse(reply).is_some());
            *commands = again.map(|(command, _)| command.clone()).collect();
        }
        let replies = merge(take(&mut request.earlier_replies), latest);

        // A lock's request is sent again as a whole, so it must not have had any effect, or be safe to repeat.
        let ask = request.question.ask;
        let may_repeat =
            ask == Ask::Other || ask.gives_back() || replies.first().and_then(Redirect::parse).is_some();
        let Some(redirect) = redirect.filter(|_| may_repeat) else { return Some(replies) };
        if ask == Ask::Other {
            request.earlier_replies = replies;
        }
        self.redirect(key, redirect, cx);
        None
    }

    fn redirect(&mut self, key: Key, redirect: Redirect, cx: &mut Context) {
        let request = self.request(key);
        let (from, on) = (request.server, take(&mut request.on));
        request.redirects += 1;
        request.sent -= 1;
        request.via = None;
        request.follows_ask = !redirect.is_permanent;
        self.dequeue(key, on);
        self.servers[from].mailbox.forget(key, cx.now);

        let to = self.member(from, redirect.to);
        if let Some(cluster) = &mut self.nodes[self.servers[from].node].cluster
            && redirect.is_permanent
        {
            cluster.servers[usize::from(redirect.slot)] = to;
            self.suspect_failover(from, cx);
        }

        self.request(key).target = Some(to);
        self.route(key, cx);
    }

    /// Has the table read again soon, if the server belongs to a cluster.
    pub(super) fn suspect_failover(&mut self, server: usize, cx: &Context) {
        let Some(cluster) = &mut self.nodes[self.servers[server].node].cluster else { return };
        let refresh_at = *cluster.refresh_at.get_or_insert(cluster.refreshed.after(REFRESH).max(cx.now));
        self.wake_by(refresh_at);
    }

    pub(super) fn refresh_slots_if_due(&mut self, node: usize, cx: &mut Context) {
        let Some(cluster) = &mut self.nodes[node].cluster else { return };
        if cluster.refresh_at.take_if(|at| *at <= cx.now).is_none() {
            return;
        }
        cluster.refreshed = cx.now;
        cluster.refreshes += 1;

        let turn = cluster.refreshes;
        self.ask_server(self.healthy_member(node, turn), Some(Errand::Slots), cx);

        // The next read does not wait for this one, which may have gone to a member that hangs.
        if self.members(node).any(|server| self.is_in_doubt(server)) {
            self.suspect_failover(node, cx);
        }
    }

    pub(super) fn learn_slots(&mut self, from: usize, reply: &Value, cx: &mut Context) {
        let node = self.servers[from].node;
        let ranges = slot_ranges(reply);
        if ranges.is_empty() {
            return;
        }

        let mut servers = vec![node; SLOTS.into()];
        let mut primaries = Vec::new();
        for range in ranges {
            let primary = self.member(from, range.primary);
            servers[range.first.into()..=range.last.into()].fill(primary);
            primaries.push(primary);
        }
        if let Some(cluster) = &mut self.nodes[node].cluster {
            cluster.servers = servers;
        }

        // A former primary that works sends its waiters away by itself. One that hangs can't.
        let has_failed =
            |server: &usize| *server != from && !primaries.contains(server) && self.is_in_doubt(*server);
        for server in self.members(node).filter(has_failed).collect::<Vec<_>>() {
            self.abandon(server, cx);
        }
    }

    fn is_in_doubt(&self, server: usize) -> bool {
        let Server { health, mailbox, .. } = &self.servers[server];
        health.is_doubtful() || mailbox.is_failing() || self.blocks_at(server)
    }

    fn members(&self, node: usize) -> impl Iterator<Item = usize> {
        (self.nodes.len()..self.servers.len()).filter(move |server| self.servers[*server].node == node)
    }

    /// One of the servers that are not known to be out of reach. Each `turn` gives the next.
    fn healthy_member(&self, node: usize, turn: usize) -> usize {
        let Some(cluster) = &self.nodes[node].cluster else { return node };
        let is_healthy = |server: &usize| {
            let Server { health, mailbox, .. } = &self.servers[*server];
            !health.is_doubtful() && !mailbox.is_failing()
        };

        let primaries = self.members(node).filter(|server| cluster.servers.contains(server));
        let healthy: Vec<usize> = std::iter::once(node).chain(primaries).filter(is_healthy).collect();
        if healthy.is_empty() { node } else { healthy[turn % healthy.len()] }
    }

    /// The server at an address that the server `from` has named.
    fn member(&mut self, from: usize, mut endpoint: Endpoint) -> usize {
        let node = self.servers[from].node;
        if let Some(own) = self.servers[from].member.as_ref().filter(|_| endpoint.host.is_empty()) {
            endpoint.host.clone_from(&own.host);
        }

        let known =
            self.members(node).find(|server| self.servers[*server].member.as_ref() == Some(&endpoint));
        known.unwrap_or_else(|| {
            self.servers.push(Server { node, member: Some(endpoint), ..Server::default() });
            self.servers.len() - 1
        })
    }
}

impl Redirect {
    /// Reads `MOVED 3999 10.0.0.1:7000`, or the same with `ASK`.
    fn parse(reply: &Value) -> Option<Self> {
        let Value::ServerError(error) = reply else { return None };
        let is_permanent = match error.code() {
            "MOVED" => true,
            "ASK" => false,
            _ => return None,
        };

        let (slot, address) = error.details()?.split_once(' ')?;
        let (host, port) = address.rsplit_once(':')?;
        let to = Endpoint { host: host.trim_matches(['[', ']', '?']).into(), port: port.parse().ok()? };
        Some(Self { slot: slot.parse().ok().filter(|slot| *slot < SLOTS)?, to, is_permanent })
    }
}

/// Puts the latest replies in the places of the earlier redirections.
fn merge(mut earlier: Vec<Value>, latest: Vec<Value>) -> Vec<Value> {
    if earlier.is_empty() {
        return latest;
    }
    for (place, reply) in earlier.iter_mut().filter(|reply| Redirect::parse(reply).is_some()).zip(latest) {
        *place = reply;
    }
    earlier
}

/// Reads the reply of `CLUSTER SLOTS`. Each range has its first slot, its last slot, and its servers, the primary first.
pub(crate) fn slot_ranges(reply: &Value) -> Vec<SlotRange> {
    let parse = |range: &Value| {
        let [first, last, Value::Array(primary), ..] = range.as_sequence()? else { return None };
        let host: Option<String> = from_redis_value_ref(primary.first()?).ok()?;
        let host = host.filter(|host| host != "?").unwrap_or_default();
        let primary = Endpoint { host, port: from_redis_value_ref(primary.get(1)?).ok()? };

        let range = SlotRange {
            first: from_redis_value_ref(first).ok()?,
            last: from_redis_value_ref(last).ok()?,
            primary,
        };
        (range.first <= range.last && range.last < SLOTS).then_some(range)
    };
    reply.as_sequence().unwrap_or_default().iter().filter_map(parse).collect()
}

/// The slot of a key: the CRC-16 of its hash tag, or of all of it if it has none.
pub(crate) fn slot_of(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|length| *length > 0).map(|length| &rest[..length])
    });

    let mut crc: u16 = 0;
    for byte in tag.unwrap_or(key) {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
        }
    }
    crc % SLOTS
}

#[cfg(test)]
mod tests {
    use redis::cluster_routing::{Route, Slot, SlotAddr};

    use super::*;

    proptest::proptest! {
        #[test]
        fn a_key_has_the_slot_that_the_redis_crate_gives_it(key in "[ab{}ä]{0,8}") {
            let slot = Slot::new(slot_of(key.as_bytes())).unwrap();
            assert_eq!(Route::with_slot(slot, SlotAddr::Master), Route::with_key(&key, SlotAddr::Master));
        }
    }
}
