//! Who has sent the running command.
//!
//! An *inner command* is a command that LOCK.GUARD, a script or another module runs. The server may run it on a client
//! object from a pool, and does not reset that object's id. For example, Ben's VSIM leaves his client id in the pool, and
//! Anna's next guarded command then seems to come from Ben.
//!
//! So only this file reads the client id, and it reports no caller for an inner command.

use super::api::required;
use super::context::Ctx;
use super::rights::WriteCtx;
use redislock_core::Client;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether the inner command of a LOCK.GUARD is running. The server's flags don't show that in a transaction, or if the
/// command may block.
pub(super) static IS_GUARDING: AtomicBool = AtomicBool::new(false);

impl Ctx {
    /// The client that has sent the command; `None` for an inner command.
    ///
    /// There is one gap: the server gives no sign of another module's call that is part of a transaction, or that may block.
    pub(crate) fn caller(&self) -> Option<Client> {
        let flags = self.flags();

        // The server forbids a connection to block only in a transaction.
        let is_of_module = flags.forbids_blocking() && !flags.is_multi();
        if is_of_module || flags.is_script() {
            return None;
        }

        self.apparent_caller()
    }

    /// The client that seems to have sent the command. Unlike [`Ctx::caller`], this recognizes only the inner command of
    /// LOCK.GUARD, which saves 1 % of a lock's cost. Use it only where a wrong client gives nobody access, as in the field
    /// `client` of LOCK.INFO.
    pub(crate) fn apparent_caller(&self) -> Option<Client> {
        if IS_GUARDING.load(Ordering::Relaxed) {
            return None;
        }

        // SAFETY: a living context.
        Client::new(unsafe { required!(RedisModule_GetClientId)(self.raw()) })
    }

    /// The id of the caller's connection; `None` if the caller is not a connected client.
    pub(crate) fn connection(&self) -> Option<u64> {
        self.caller().map(Client::id).filter(|id| self.is_connected(*id))
    }

    /// Whether the caller must not be blocked: a transaction, a script, or another module. A module can allow its call to
    /// block, but Valkey 9.1 crashes if it then aborts that call.
    pub(crate) fn denies_blocking(&self) -> bool {
        self.flags().forbids_blocking()
            || self.apparent_caller().is_none_or(|caller| !self.is_connected(caller.id()))
    }
}

impl WriteCtx {
    /// Closes the caller's connection after the reply, where that is safe. Otherwise this does nothing.
    ///
    /// The server first gives the connection to the default user, and would run the rest of a transaction with that user's
    /// permissions. So in a transaction, this closes only a replication link, which already has all permissions.
    pub(crate) fn disconnect_caller(&self) {
        let Some(caller) = self.caller() else { return };

        let flags = self.flags();
        if flags.is_multi() && !flags.is_replicated() {
            return;
        }

        // SAFETY: a living context.
        unsafe { required!(RedisModule_DeauthenticateAndCloseClient)(self.raw(), caller.id()) };
    }
}
