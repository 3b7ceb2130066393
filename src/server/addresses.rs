//! A cache of the addresses of connections.
//!
//! LOCK.LOG names the connection of each lease that expires, and thousands can expire at once. The server makes a system
//! call each time that it is asked for an address. A connection keeps its address, and its id is never reused, so an
//! entry can't become wrong. Its name and user can change, so those are not cached.

use crate::ffi::Ctx;
use redislock_core::{Client, ClientInfo};
use std::collections::BTreeMap;

/// How many addresses are cached. A full cache is emptied, which also drops those of closed connections.
const CAPACITY: usize = 1_024;

#[derive(Default)]
pub(crate) struct Addresses {
    by_client_id: BTreeMap<u64, Box<str>>,
}

impl Addresses {
    /// Address, name and user of a connection; `None` when it has closed.
    pub(crate) fn client_info(&mut self, ctx: &Ctx, client: Client) -> Option<ClientInfo> {
        if let Some(address) = self.by_client_id.get(&client.id()) {
            return ctx.client_info(client, Some(address));
        }

        let info = ctx.client_info(client, None)?;

        if self.by_client_id.len() == CAPACITY {
            self.by_client_id.clear();
        }
        self.by_client_id.insert(client.id(), info.address.clone());

        Some(info)
    }
}
