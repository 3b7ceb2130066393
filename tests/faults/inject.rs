//! Injects each kind of fault, and recovers from it. The faults of a group are in [`inject_group`] and
//! [`inject_sentinel`].

use std::fs;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use redislock_testkit::{
    Client, Clock, Proxy, Server, cmd, eventually, follow, promote, slot_of, wait_in_sync,
};

use crate::group::order;
use crate::plan::{Choice, Fault, Kind};
use crate::stage::Stage;
use crate::user::KEYS;
use crate::{inject_group, inject_sentinel};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Injects a fault, and returns after the recovery.
pub(crate) fn inject(stage: &Stage, fault: &Fault) {
    let target = fault.pick(Choice::Server, stage.servers().len());
    let server = &stage.servers()[target];
    let link = &stage.links[target];
    let main = &stage.servers()[stage.main()];

    let _policy_guard =
        may_lose_evicted_lock(main, fault.kind).then(|| stage.set_policy("noeviction").expect("it runs"));

    match fault.kind {
        Kind::Kill => crash(server, Server::kill9, fault.lasts),
        Kind::PowerLoss => crash(server, Server::lose_power, fault.lasts),
        Kind::FullDisk => fill_disk(server, fault),
        Kind::Stop => pause(server, fault.lasts),
        Kind::Clock => step_clock(&stage.clocks[target], fault, stage.servers().len() > 1),
        Kind::Evict => _ = evict(stage, fault),
        Kind::FailedSave => fail_to_save(main, fault.lasts),
        Kind::Dump => _ = order(main, &["BGSAVE"]),

        Kind::Cut => link.cut(),
        Kind::Slow => add_latency(link, fault.lasts),
        Kind::HalfOpen => drop_replies(link, fault.lasts),
        Kind::Partition => partition_all_but(stage, target, fault.lasts),

        Kind::StaleLease => keep_stale_leases(stage),
        Kind::KillPrimary => restart_primary(stage, Server::kill9, fault.lasts),
        Kind::RestartPrimary => restart_primary(stage, |server| _ = server.terminate(), fault.lasts),
        Kind::Promote | Kind::Sentinel => replace_primary(stage, fault),
        Kind::Failover => swap_roles(stage),
        Kind::MoveSlot | Kind::MoveSlotAtomically => move_slot(stage, fault),

        Kind::Lag
        | Kind::Crash
        | Kind::Freeze
        | Kind::PromoteLagging
        | Kind::PromoteInSync
        | Kind::PromoteInPartition
        | Kind::UndoPromotion
        | Kind::RestartEmpty
        | Kind::RestartFromOldDump
        | Kind::Newcomer
        | Kind::RestartSpared
        | Kind::PromoteSpared
        | Kind::Switch => inject_group::inject(stage, stage.group().expect("a fault of a group"), fault),

        Kind::IsolateMachine
        | Kind::FreezeServer
        | Kind::KillServer
        | Kind::RestartServer
        | Kind::PlainFailover
        | Kind::SlowPrimary => {
            inject_sentinel::inject(stage, stage.machines().expect("a fault of a machine"), fault);
        }
    }
}

/// Older servers may lose a lock that they evict in the same event-loop iteration as such a fault. That is a known
/// limit (docs/reference.md), so eviction is turned off during the fault.
fn may_lose_evicted_lock(main: &Server, kind: Kind) -> bool {
    match kind {
        Kind::Kill | Kind::KillPrimary | Kind::RestartPrimary | Kind::PowerLoss | Kind::FullDisk => {
            main.version().is_redis_6()
        }
        Kind::Failover => !main.version().has_post_notification_jobs(),
        _ => false,
    }
}

fn crash(server: &Server, kill: fn(&Server), lasts: Duration) {
    kill(server);

    // Restart quickly, while leases that the server may have lost are still valid.
    thread::sleep(lasts / 5);
    server.recover();
}

fn restart_primary(stage: &Stage, stop: fn(&Server), lasts: Duration) {
    let primary = &stage.servers()[stage.main()];

    // It may have begun the run as the replica.
    let text = fs::read_to_string(primary.config_file()).expect("the server has a configuration");
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("replicaof")).collect();
    fs::write(primary.config_file(), lines.join("\n")).expect("the server's folder can be written");

    crash(primary, stop, lasts);

    for replica in stage.servers().iter().filter(|server| server.port() != primary.port()) {
        wait_in_sync(primary, replica);
    }
}

fn fill_disk(server: &Server, fault: &Fault) {
    server.fill_disk(fault.pick(Choice::FreeDiskSpace, 3_000) as u64);
    server.wait_for_exit(fault.lasts);

    server.kill9();
    server.recover();
}

fn pause(server: &Server, lasts: Duration) {
    server.stop_signal();
    thread::sleep(lasts);
    server.resume();
}

fn add_latency(link: &Proxy, lasts: Duration) {
    link.delay(lasts / 8);
    thread::sleep(lasts);
    link.delay(Duration::ZERO);
}

fn drop_replies(link: &Proxy, lasts: Duration) {
    link.drop_replies(true);
    thread::sleep(lasts);
    link.drop_replies(false);

    // Otherwise a client would take the next reply for the one that was dropped.
    link.cut();
}

/// Freezes the proxies of all servers but one, and then closes their connections.
fn partition_all_but(stage: &Stage, reachable: usize, lasts: Duration) {
    let mut others: Vec<&Proxy> = stage.links.iter().collect();
    others.remove(reachable);

    others.iter().for_each(|link| link.freeze(true));
    thread::sleep(lasts);

    others.iter().for_each(|link| link.cut());
    others.iter().for_each(|link| link.freeze(false));
}

/// Holds all keys at the node where clients queue, as if it had missed their releases.
fn keep_stale_leases(stage: &Stage) {
    let first_node = stage.servers().iter().min_by_key(|server| server.port()).expect("a node");
    let mut client = first_node.connect();

    for key in KEYS {
        cmd!(client, "LOCK.ACQUIRE", key, "gone", 600_000, "WAIT", 0).int();
    }

    while !stage.is_over() {
        thread::sleep(Duration::from_millis(50));
    }

    for key in KEYS {
        cmd!(client, "LOCK.RELEASE", key, "gone").int();
    }
}

/// Steps the wall clock forward or back by 1 ms to 1,000 hours, on a logarithmic scale. With several servers, the
/// limit is 1,000 seconds, because their tokens must stay comparable.
fn step_clock(clock: &Clock, fault: &Fault, has_several_servers: bool) {
    let max_magnitude = if has_several_servers { 100_000 } else { 360_000_000 };
    let exponent = u32::try_from(fault.pick(Choice::ClockStepMagnitude, 10)).expect("small");
    let factor = i64::try_from(fault.pick(Choice::ClockStepFactor, 10) + 1).expect("small");
    let millis = 10_i64.pow(exponent).min(max_magnitude) * factor;

    let is_forward = fault.pick(Choice::ClockStepDirection, 2) == 0;
    clock.step(if is_forward { millis } else { -millis });
}

/// Makes the main server evict keys for the duration of the fault, and then removes the memory limit.
///
/// # Errors
/// If the server is killed meanwhile. Its restart also removes the limit.
fn evict(stage: &Stage, fault: &Fault) -> io::Result<()> {
    let policies = ["allkeys-lru", "allkeys-random", "volatile-ttl", "volatile-lru", "allkeys-lfu"];
    drop(stage.set_policy(policies[fault.pick(Choice::EvictionPolicy, policies.len())])?);

    let mut client = stage.servers()[stage.main()].try_connect()?;
    let info = client.try_cmd(&["INFO", "memory"])?;
    let used = info.text().lines().find_map(|line| line.strip_prefix("used_memory:")).expect("INFO has it");
    client.try_cmd(&["CONFIG", "SET", "maxmemory", used])?;

    let end = Instant::now() + fault.lasts;
    let filler = "x".repeat(20_000);
    let names: Vec<_> = (0..200).map(|number| format!("filler:{number}")).collect();

    for name in names.iter().cycle().take_while(|_| Instant::now() < end) {
        // Refused when nothing is left to evict, or when the server is no longer the primary.
        client.try_cmd(&["SET", name, &filler, "PX", "60000"])?;
        thread::sleep(Duration::from_millis(1));
    }

    client.try_cmd(&["CONFIG", "SET", "maxmemory", "0"])?;
    for name in &names {
        client.try_cmd(&["DEL", name])?;
    }

    Ok(())
}

/// Makes BGSAVE fail by putting a directory at the RDB file's path. The server refuses writes until a save succeeds.
fn fail_to_save(server: &Server, lasts: Duration) {
    let rdb_path = server.dir().join("dump.rdb");
    let mut client = server.connect();

    let _ = fs::remove_file(&rdb_path);
    fs::create_dir(&rdb_path).expect("a directory in place of the RDB file");
    cmd!(client, "CONFIG", "SET", "save", "86400 1000000").assert_ok();
    save(&mut client, "err");

    thread::sleep(lasts);

    fs::remove_dir(&rdb_path).expect("the directory is empty");
    save(&mut client, "ok");
    cmd!(client, "CONFIG", "SET", "save", "").assert_ok();
}

fn save(client: &mut Client, expected_status: &str) {
    client.run("BGSAVE");

    eventually(TIMEOUT, || {
        client.info("rdb_bgsave_in_progress").as_deref() == Some("0")
            && client.info("rdb_last_bgsave_status").as_deref() == Some(expected_status)
    });
}

/// Kills the primary, promotes its replica, and restarts the old primary as a replica.
fn replace_primary(stage: &Stage, fault: &Fault) {
    let replica_index = 1 - stage.main();
    let old_primary = &stage.servers()[stage.main()];
    let new_primary = &stage.servers()[replica_index];
    let sentinel = (fault.kind == Kind::Sentinel).then(|| start_sentinel(old_primary));

    old_primary.kill9();
    match sentinel {
        Some(_sentinel) => eventually(TIMEOUT, || is_primary(new_primary)),
        None => promote(new_primary),
    }
    stage.set_main(replica_index);

    thread::sleep(fault.lasts);

    old_primary.restart();
    follow(old_primary, new_primary);
}

/// Starts a Sentinel, and waits until it has discovered the replica.
fn start_sentinel(primary: &Server) -> Server {
    let sentinel = Server::builder(primary.version()).sentinel_of(primary).start();
    let mut client = sentinel.connect();

    eventually(TIMEOUT, || {
        let replicas = client.run("SENTINEL REPLICAS primary");
        replicas.array().iter().any(|replica| replica.field("master-link-status").text() == "ok")
    });

    sentinel
}

/// Tolerates connection errors, because Sentinel disconnects all clients of a server that it promotes.
fn is_primary(server: &Server) -> bool {
    let info = server.try_connect().and_then(|mut client| client.try_cmd(&["INFO", "replication"]));
    info.is_ok_and(|info| info.text().contains("role:master"))
}

/// Swaps the roles of primary and replica with FAILOVER, which loses no writes.
fn swap_roles(stage: &Stage) {
    let replica_index = 1 - stage.main();
    let old_primary = &stage.servers()[stage.main()];
    let new_primary = &stage.servers()[replica_index];
    wait_in_sync(old_primary, new_primary);

    old_primary.connect().run("FAILOVER TIMEOUT 60000").assert_ok();
    eventually(TIMEOUT, || new_primary.info("role") == "master");
    stage.set_main(replica_index);

    wait_in_sync(new_primary, old_primary);
}

/// Migrates the slot of a random key to another node.
fn move_slot(stage: &Stage, fault: &Fault) {
    let Some(cluster) = stage.cluster() else { return };
    let node_count = cluster.nodes().len();

    let key = KEYS[fault.pick(Choice::MigratedKey, KEYS.len())];
    let source = cluster.node_for_key(key);
    let target = (source + 1 + fault.pick(Choice::MigrationTarget, node_count - 1)) % node_count;

    if fault.kind == Kind::MoveSlotAtomically && cluster.node(source).version().has_atomic_migration() {
        cluster.migrate_atomically(slot_of(key), source, target);
    } else {
        cluster.migrate_slot(slot_of(key), source, target);
    }
}
