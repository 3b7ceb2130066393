//! The module's messages in the server's log: its settings at the start, and what an operator should look into.

use crate::ffi::inner_call::server_setting;
use crate::ffi::{Ctx, detached};
use crate::reply::excerpt;
use crate::server::replay_rights::{self, Loss};
use crate::server::settings::{self, SETTINGS};
use crate::server::{durability, release};
use redislock_core::quorum::{Cause, Notice, Quorum, Running, Settings};
use redislock_core::{BreakCause, Client, ClientInfo, CycleMember, Entry, IncidentKind, Log, Millis};
use std::ffi::CStr;

/// The least time between two warnings about a chained replica, in milliseconds. That replica asks every second.
const CHAINED_SYNC_INTERVAL: u64 = 60_000;

/// Writes the messages that must not be repeated each time.
#[derive(Default)]
pub(crate) struct Logger {
    has_warned_of_failovers: bool,
    has_checked_default_user: bool,
    next_chained_sync_warning: Millis,
}

fn notice(ctx: Ctx<'_>, text: &str) {
    ctx.log(c"notice", &format!("redislock: {text}"));
}

fn warn(ctx: Ctx<'_>, text: &str) {
    ctx.log(c"warning", &format!("redislock: {text}"));
}

impl Logger {
    /// Logs the version, the settings, and the settings of the server that endanger locks.
    pub(crate) fn log_startup(&mut self, ctx: Ctx<'_>) {
        let settings =
            SETTINGS.map(|setting| format!("{} {}", setting.name.to_string_lossy(), setting.shown()));
        ctx.log(c"notice", &format!("redislock {}: {}", env!("CARGO_PKG_VERSION"), settings.join(", ")));

        for danger in dangers(ctx) {
            warn(ctx, &danger);
        }

        if release::copy_changes_database(ctx) {
            warn(
                ctx,
                "on this Valkey, once a lock has existed, COPY with DB sends any client's next commands to that \
                 database: avoid it, or upgrade to Valkey 8.1.9 or 9.1.1",
            );
        }

        let replicas = ctx.server_info(c"replication", &[c"connected_slaves"]).pop().flatten();
        if replicas.is_some_and(|count| count != "0") {
            self.replica_connected(ctx);
        }
    }

    /// Warns once if this server would go on granting when its replicas are gone.
    pub(crate) fn replica_connected(&mut self, ctx: Ctx<'_>) {
        if self.has_warned_of_failovers || settings::REPLICAS.is_on() {
            return;
        }

        if server_setting(ctx, c"min-replicas-to-write").is_some_and(|setting| setting == "0") {
            self.has_warned_of_failovers = true;
            warn(
                ctx,
                "a failover can lose grants: give the module the setting replicas, or at least set min-replicas-to-write",
            );
        }
    }

    /// Warns once if a restart would lose transactions. The server reads its users after its modules, so this can't be
    /// checked at the start.
    pub(crate) fn check_default_user(&mut self, ctx: Ctx<'_>) {
        let was_checked = std::mem::replace(&mut self.has_checked_default_user, true);
        if was_checked || server_setting(ctx, c"appendonly").as_deref() == Some("no") {
            return;
        }

        let loss = match replay_rights::loss(ctx) {
            None => return,
            Some(Loss::OtherCommands) => {
                "other commands in MULTI or scripts, also a RENAME or RESTORE of a lock"
            }
            Some(Loss::Locks) => "locks, and all commands in MULTI or scripts",
        };

        let danger = format!(
            "this server replays the AOF's transactions with the rights of the default user, so a restart loses {loss}: \
             turn that user off and give it ~* &* +@all, or upgrade to Redis 8.6 or Valkey 9.1.2"
        );
        warn(ctx, &danger);
    }

    /// Explains why a replica of this replica never comes online.
    pub(crate) fn chained_sync_refused(&mut self, ctx: Ctx<'_>, now: Millis) {
        if now < self.next_chained_sync_warning {
            return;
        }

        self.next_chained_sync_warning = now.plus(CHAINED_SYNC_INTERVAL);
        warn(
            ctx,
            "with the setting replicas, a replica gives no full sync: point the other replica to the primary",
        );
    }
}

/// The settings of the server that can lose a lock, each as a sentence.
fn dangers(ctx: Ctx<'_>) -> Vec<String> {
    let setting = |name: &CStr| server_setting(ctx, name).unwrap_or_default();
    let mut dangers = Vec::new();

    let policy = setting(c"maxmemory-policy");
    if setting(c"maxmemory") != "0" && policy != "noeviction" {
        dangers.push(format!(
            "maxmemory-policy {policy} evicts locks, which then must be restored: use noeviction"
        ));
    }

    if setting(c"appendonly") != "yes" {
        dangers.push("a crash loses locks, since appendonly is no".to_owned());
    } else if setting(c"appendfsync") != "always" {
        dangers.push("a crash can lose the last grants, since appendfsync is not always".to_owned());
    } else if setting(c"no-appendfsync-on-rewrite") == "yes" {
        dangers
            .push("a crash during a save can lose grants, since no-appendfsync-on-rewrite is yes".to_owned());
    } else if durability::may_reply_before_sync(ctx) {
        dangers.push("a crash can lose the last grants, since io-threads is above 1".to_owned());
    }

    if setting(c"timeout") != "0" {
        dangers.push("timeout closes idle connections, and ends their SESSION leases: use 0".to_owned());
    }
    if !matches!(setting(c"maxmemory-clients").as_str(), "" | "0") {
        dangers.push(
            "maxmemory-clients can close connections, and end their SESSION leases: see CLIENT NO-EVICT"
                .to_owned(),
        );
    }

    dangers
}

/// Adds address, name and user of their connections to the new entries of LOCK.LOG, and logs the important entries.
pub(crate) fn resolve_clients(log: &mut Log) {
    let client_info = |client: Client| detached::with(|ctx| ctx.client_info(client));

    log.resolve_clients(client_info, |entry| {
        if let Some(line) = describe(entry).filter(|_| entry.count == 1) {
            detached::with(|ctx| notice(ctx, &line));
        }
    });
}

/// The message for a deadlock or for LOCK.BREAK. Other incidents are not logged, since they can come in thousands.
fn describe(entry: &Entry) -> Option<String> {
    let key = excerpt(&entry.incident.key.name);

    match &entry.incident.kind {
        IncidentKind::Deadlock(cycle) => {
            let mut members: Vec<String> =
                cycle.members.iter().map(|member| describe_member(entry, member)).collect();
            members.extend((cycle.omitted > 0).then(|| format!("{} more", cycle.omitted)));
            Some(format!("deadlock, the first one was refused: {}", members.join("; ")))
        }
        IncidentKind::Broken { cause: BreakCause::Break, by } => {
            let owner = excerpt(entry.incident.owner.as_bytes());
            Some(format!(
                "the lease of '{owner}' on '{key}' was ended by LOCK.BREAK{}",
                describe_client(entry, *by)
            ))
        }
        _ => None,
    }
}

fn describe_member(entry: &Entry, member: &CycleMember) -> String {
    let holds = member.holds.as_ref();
    let holds = holds.map_or(String::new(), |key| format!(" holds '{}' and", excerpt(&key.name)));
    let owner = excerpt(member.owner.as_bytes());
    let wants = excerpt(&member.wants.name);

    format!("'{owner}'{}{holds} waits for '{wants}'", describe_client(entry, member.client))
}

fn describe_client(entry: &Entry, client: Option<Client>) -> String {
    entry.client_info(client).map_or(String::new(), |ClientInfo { address, user, .. }| {
        format!(" (user {} at {address})", excerpt(user))
    })
}

/// What an operator should know about a server with the setting `replicas`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    is_primary: bool,
    has_majority: bool,
    is_alone: bool,
    has_too_many_replicas: bool,
    quarantine: Option<Cause>,
}

impl Condition {
    pub(crate) fn of<T>(quorum: &Quorum<T>, now: Millis) -> Self {
        Self {
            is_primary: quorum.is_primary(),
            has_majority: quorum.has_majority(),
            is_alone: quorum.is_alone(),
            has_too_many_replicas: quorum.has_too_many_replicas(),
            quarantine: quorum.quarantine(now).map(|running| running.cause),
        }
    }
}

/// Logs what has changed on a primary with the setting `replicas`.
pub(crate) fn condition_changed(
    ctx: Ctx<'_>,
    previous: Condition,
    current: Condition,
    quarantine: Option<Running>,
) {
    if previous == current || !current.is_primary {
        return;
    }

    let previous = if previous.is_primary { previous } else { Condition::default() };

    if (previous.has_majority, previous.is_alone) != (current.has_majority, current.is_alone) {
        match (current.has_majority, current.is_alone) {
            (true, true) => notice(ctx, "this promoted server grants alone until a replica follows it"),
            (true, false) => notice(ctx, "a majority of the servers confirms grants and renewals"),
            (false, _) => {
                warn(ctx, "no majority: nothing is granted or renewed until enough replicas answer")
            }
        }
    }

    if current.has_too_many_replicas && !previous.has_too_many_replicas {
        warn(
            ctx,
            "more replicas are connected than the setting replicas says: nothing is granted or renewed",
        );
    }

    match quarantine {
        _ if previous.quarantine == current.quarantine => {}
        None => notice(ctx, "the quarantine is over"),
        Some(Running { left, cause }) => {
            let why = match cause {
                Cause::Start => "a start",
                Cause::Promotion => "the promotion of a replica that may lack grants",
                Cause::FullSync => "a full sync that may have erased grants",
                Cause::Inherited => "that of the previous primary",
            };
            let rule =
                format!("no grant or renewal for {left} milliseconds, but holders can reclaim their leases");
            warn(ctx, &format!("quarantine after {why}: {rule}"));
        }
    }
}

/// Logs what has happened to the quarantine of a server without the setting `replicas`.
pub(crate) fn quarantine_changed(ctx: Ctx<'_>, change: Option<Notice>) {
    let began =
        |why: &str, length: u64| format!("quarantine after {why}: no new holder for {length} milliseconds");

    let text = match change {
        None => return,
        Some(Notice::Started(length)) => began("a start", length),
        Some(Notice::Promoted(length)) => began("a promotion", length),
        Some(Notice::Imposed(length)) => {
            began("a promotion without the previous primary's setting replicas", length)
        }
        Some(Notice::Inherited(0)) => {
            "no quarantine: the failover was planned, and has lost nothing".to_owned()
        }
        Some(Notice::Inherited(left)) => {
            format!("the previous primary's quarantine may still run: no new holder for {left} milliseconds")
        }
        Some(Notice::Resumed(0)) => "no quarantine: the AOF was written with appendfsync always".to_owned(),
        Some(Notice::Resumed(left)) => {
            format!("the quarantine from before goes on: {left} milliseconds are left")
        }
    };

    notice(ctx, &text);
}

/// Logs the quarantine that `quarantine yes` keeps or begins when the setting `replicas` is turned off.
pub(crate) fn replicas_turned_off(ctx: Ctx<'_>, quarantine: Option<Running>) {
    if let Some(Running { left, .. }) = quarantine {
        notice(
            ctx,
            &format!("quarantine after replicas was turned off: no new holder for {left} milliseconds"),
        );
    }
}

/// Warns if this replica's primary has other settings, and either of them waits for replicas.
pub(crate) fn compare_settings(ctx: Ctx<'_>, own: Settings, primary: Settings) {
    if own == primary || (own.replicas == 0 && primary.replicas == 0) {
        return;
    }

    let show = |Settings { replicas, max_ttl, quarantine_time }| match quarantine_time == max_ttl {
        true => format!("replicas {replicas} and max-ttl {max_ttl}"),
        false => format!("replicas {replicas}, max-ttl {max_ttl} and quarantine-time {quarantine_time}"),
    };

    let text = format!("the primary has {}, but this replica has {}", show(primary), show(own));
    warn(ctx, &format!("{text}. A failover is safe only with the same settings"));
}

/// Logs who has ended a quarantine.
pub(crate) fn quarantine_ended(ctx: Ctx<'_>, by: Option<Client>) {
    let who = match by.and_then(|client| ctx.client_info(client)) {
        Some(ClientInfo { address, user, .. }) => format!("user {} at {address}", excerpt(&user)),
        None => "another module".to_owned(),
    };

    warn(ctx, &format!("the quarantine was ended by LOCK.QUARANTINE END ({who})"));
}
