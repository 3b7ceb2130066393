//! What the module writes to the server's log: its settings at the start, and what somebody should look into.

use crate::ffi::inner_call::server_setting;
use crate::ffi::{Ctx, detached};
use crate::reply::excerpt;
use crate::server::replay_rights::{self, Loss};
use crate::server::settings::{self, SETTINGS};
use crate::server::{clock, durability};
use redislock_core::quorum::{Cause, Quorum, Settings};
use redislock_core::{BreakCause, Client, ClientInfo, CycleMember, Entry, IncidentKind, Log, Millis};
use std::ffi::CStr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Says which version was loaded, with which settings, and which settings of the server endanger locks.
pub(crate) fn log_startup(ctx: Ctx<'_>) {
    let settings: Vec<String> = SETTINGS
        .iter()
        .map(|setting| format!("{} {}", setting.name.to_string_lossy(), setting.shown()))
        .collect();
    ctx.log(c"notice", &format!("redislock {}: {}", env!("CARGO_PKG_VERSION"), settings.join(", ")));
    for danger in dangers(ctx) {
        ctx.log(c"warning", &format!("redislock: {danger}"));
    }
    let replicas = ctx.server_info(c"replication", &[c"connected_slaves"]).pop().flatten();
    if replicas.is_some_and(|count| count != "0") && !settings::REPLICAS.is_on() {
        replica_connected(ctx);
    }
}

/// Says once whether this server would go on granting when its replicas are gone. At a start there are none yet.
pub(crate) fn replica_connected(ctx: Ctx<'_>) {
    static WAS_SAID: AtomicBool = AtomicBool::new(false);
    let needs_none = server_setting(ctx, c"min-replicas-to-write").is_some_and(|setting| setting == "0");
    if needs_none && !WAS_SAID.swap(true, Ordering::Relaxed) {
        let danger = "a failover can lose grants: give the module the setting replicas, or at least set min-replicas-to-write";
        ctx.log(c"warning", &format!("redislock: {danger}"));
    }
}

/// Says once whether a restart would lose transactions. The server reads its users after its modules, so this is too
/// early for [`log_startup`].
pub(crate) fn users_loaded(ctx: Ctx<'_>) {
    static WAS_CHECKED: AtomicBool = AtomicBool::new(false);
    if WAS_CHECKED.swap(true, Ordering::Relaxed)
        || server_setting(ctx, c"appendonly").as_deref() == Some("no")
    {
        return;
    }

    let loss = match replay_rights::loss(ctx) {
        None => return,
        Some(Loss::OtherCommands) => "other commands in MULTI or scripts, also a RENAME or RESTORE of a lock",
        Some(Loss::Locks) => "locks, and all commands in MULTI or scripts",
    };
    let danger = format!(
        "this server replays the AOF's transactions with the rights of the default user, so a restart loses {loss}: \
         turn that user off and give it ~* &* +@all, or upgrade to Redis 8.6 or Valkey 9.1.2"
    );
    ctx.log(c"warning", &format!("redislock: {danger}"));
}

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

/// Completes the new entries of LOCK.LOG with who is behind their connections, and writes some of them to the server's
/// log.
pub(crate) fn resolve_clients(log: &mut Log) {
    let client_info = |client: Client| detached::with(|ctx| ctx.client_info(client));
    log.resolve_clients(client_info, |entry| {
        if let Some(line) = describe(entry).filter(|_| entry.count == 1) {
            detached::with(|ctx| ctx.log(c"notice", &format!("redislock: {line}")));
        }
    });
}

/// A line about a deadlock, or about a lock that LOCK.BREAK took away. Other ends of locks could be very many at once.
fn describe(entry: &Entry) -> Option<String> {
    let key = excerpt(&entry.incident.key.name);
    match &entry.incident.kind {
        IncidentKind::Deadlock(cycle) => {
            let cycle: Vec<String> = cycle.iter().map(|stuck| describe_stuck(entry, stuck)).collect();
            Some(format!("deadlock, the first one was refused: {}", cycle.join("; ")))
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

fn describe_stuck(entry: &Entry, stuck: &CycleMember) -> String {
    let holds = stuck.holds.as_ref();
    let holds = holds.map_or(String::new(), |key| format!(" holds '{}' and", excerpt(&key.name)));
    let (owner, wants) = (excerpt(stuck.owner.as_bytes()), excerpt(&stuck.wants.name));
    format!("'{owner}'{}{holds} waits for '{wants}'", describe_client(entry, stuck.client))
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
        let has_majority = quorum.has_majority();

        Self {
            is_primary: crate::server::role::is_primary(),
            has_majority,
            is_alone: quorum.is_alone(),
            has_too_many_replicas: quorum.has_too_many_replicas(),
            quarantine: quorum.quarantine(now).map(|(_, cause)| cause),
        }
    }
}

/// Says what has changed on a primary. `quarantine` is the time that is left of it, and its cause.
pub(crate) fn condition_changed(
    ctx: Ctx<'_>,
    previous: Condition,
    current: Condition,
    quarantine: Option<(u64, Cause)>,
) {
    if previous == current || !current.is_primary {
        return;
    }

    let previous = if previous.is_primary { previous } else { Condition::default() };
    let say = |level: &CStr, text: &str| ctx.log(level, &format!("redislock: {text}"));

    if (previous.has_majority, previous.is_alone) != (current.has_majority, current.is_alone) {
        match (current.has_majority, current.is_alone) {
            (true, true) => say(c"notice", "this promoted server grants alone until a replica follows it"),
            (true, false) => say(c"notice", "a majority of the servers confirms grants and renewals"),
            (false, _) => {
                say(c"warning", "no majority: nothing is granted or renewed until enough replicas answer")
            }
        }
    }

    if current.has_too_many_replicas && !previous.has_too_many_replicas {
        say(
            c"warning",
            "more replicas are connected than the setting replicas says: nothing is granted or renewed",
        );
    }

    match quarantine {
        _ if previous.quarantine == current.quarantine => {}
        None => say(c"notice", "the quarantine is over"),
        Some((left, cause)) => {
            let why = match cause {
                Cause::Start => "a start",
                Cause::Promotion => "the promotion of a replica that may lack grants",
                Cause::FullSync => "a full sync that may have erased grants",
                Cause::Inherited => "that of the previous primary",
            };
            say(c"warning", &format!("quarantine after {why}: no grant or renewal for {left} milliseconds"));
        }
    }
}

/// Warns if this replica's primary has other settings, and either of them waits for replicas.
pub(crate) fn compare_settings(ctx: Ctx<'_>, primary: Settings) {
    let own = settings::of_quorum();

    if own != primary && (own.replicas > 0 || primary.replicas > 0) {
        let show = |Settings { replicas, max_ttl }| format!("replicas {replicas} and max-ttl {max_ttl}");
        let text = format!("the primary has {}, but this replica has {}", show(primary), show(own));
        ctx.log(c"warning", &format!("redislock: {text}. A failover is safe only with the same settings"));
    }
}

/// Says why a replica of this replica gets nowhere. It asks each second, and this is said once a minute.
pub(crate) fn chained_sync_refused(ctx: Ctx<'_>) {
    static QUIET_UNTIL: AtomicU64 = AtomicU64::new(0);
    let Millis(now) = clock::now().0.at;

    if QUIET_UNTIL.load(Ordering::Relaxed) <= now {
        QUIET_UNTIL.store(now + 60_000, Ordering::Relaxed);

        let text =
            "with the setting replicas, a replica gives no full sync: point the other replica to the primary";
        ctx.log(c"warning", &format!("redislock: {text}"));
    }
}

/// Says who has ended a quarantine.
pub(crate) fn quarantine_ended(ctx: Ctx<'_>, by: Option<Client>) {
    let who = match by.and_then(|client| ctx.client_info(client)) {
        Some(ClientInfo { address, user, .. }) => format!("user {} at {address}", excerpt(&user)),
        None => "another module".to_owned(),
    };

    ctx.log(c"warning", &format!("redislock: the quarantine was ended by LOCK.QUARANTINE END ({who})"));
}
