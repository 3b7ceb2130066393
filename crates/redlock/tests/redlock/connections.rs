//! When the coordinator opens, keeps and gives up its connections.

use std::time::Duration;

use redislock_redlock::{Redlock, RedlockError};
use redislock_testkit::{Proxy, Server, eventually, follow, until_waiting, waiters};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::support::*;

/// Longer than the 5 seconds for which a shared connection may be silent.
const LONG_SILENCE: Duration = ms(5_500);

/// Lets so many callers wait at once, and then lets each of them have the lock.
async fn serve_waiters(redlock: &Redlock, server: &Server, count: usize) {
    plant_stale_lease(server);

    let wait = |_| {
        let redlock = redlock.clone();
        async move { redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().release().await.unwrap() }
    };
    let waits: JoinSet<()> = (0..count).map(wait).collect();
    until_waiting(server, KEY, count);

    break_lock(server);
    waits.join_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn waiters_reuse_connections_of_which_16_are_kept() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, PATIENCE).await;

    serve_waiters(&redlock, &servers[0], 20).await;

    // The others are the shared connection, and the one that asks.
    eventually(PATIENCE, || servers[0].info("connected_clients") == "18");

    let opened = proxies[0].connections();
    serve_waiters(&redlock, &servers[0], 16).await;
    assert_eq!(proxies[0].connections(), opened);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_waiter_whose_new_connection_breaks_starts_over_under_another_owner() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, PATIENCE).await;
    plant_stale_lease(&servers[0]);

    let waiter = tokio::spawn(async move { redlock.acquire(KEY, TTL, Duration::MAX).await });
    until_waiting(&servers[0], KEY, 1);
    let first_owner = waiters(&mut servers[0].connect(), KEY).pop().unwrap();

    proxies[0].cut();
    eventually(PATIENCE, || waiters(&mut servers[0].connect(), KEY).iter().any(|it| *it != first_owner));

    break_lock(&servers[0]);
    assert!(waiter.await.unwrap().unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_long_silence_ends_neither_a_wait_nor_a_request_within_its_node_timeout() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let patient = redlock_behind(&proxies, PATIENCE).await;
    plant_stale_lease(&servers[0]);

    // A waiter's connection has no time limit, however short the node timeout is.
    let impatient = Redlock::with_node_timeout([servers[0].url()], SHORT_TIMEOUT).unwrap();
    tokio::spawn(async move { impatient.acquire(KEY, TTL, Duration::MAX).await });
    until_waiting(&servers[0], KEY, 1);
    let position = waiters(&mut servers[0].connect(), KEY);

    // One request waits for its reply, and one for its connection.
    let second_proxy = Proxy::new(servers[0].addr());
    let unconnected = Redlock::with_node_timeout([second_proxy.url()], PATIENCE).unwrap();
    let silent_proxies = [&proxies[0], &second_proxy];

    silent_proxies.iter().for_each(|proxy| proxy.freeze(true));
    let (answered, connected, ()) = tokio::join!(
        patient.try_acquire("answered", TTL),
        unconnected.try_acquire("connected", TTL),
        async {
            sleep(LONG_SILENCE).await;
            silent_proxies.iter().for_each(|proxy| proxy.freeze(false));
        }
    );

    assert!(answered.unwrap().is_held() && connected.unwrap().is_held());
    assert_eq!(silent_proxies.map(Proxy::connections), [1, 1]);
    assert_eq!(waiters(&mut servers[0].connect(), KEY), position);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_connection_that_hangs_in_its_tls_handshake_is_given_up() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    proxies[0].freeze(true);

    let url = format!("rediss://{}", proxies[0].addr());
    let redlock = Redlock::with_node_timeout([url], SHORT_TIMEOUT).unwrap();
    tokio::spawn(async move { redlock.acquire(KEY, TTL, Duration::MAX).await });

    eventually(PATIENCE, || proxies[0].connections() > 1);
}

/// On a new connection, the release could overtake the request, whose grant would then stay for a whole TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_release_follows_a_late_request_on_the_same_connection() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = Redlock::with_node_timeout([proxies[0].url()], ms(300)).unwrap();
    let _connected = redlock.acquire("warm-up", TTL, PATIENCE).await.unwrap();

    proxies[0].freeze(true);
    assert!(matches!(redlock.try_acquire(KEY, TTL).await, Err(RedlockError::NoQuorum(_))));
    sleep(ms(400)).await;
    proxies[0].freeze(false);

    assert!(redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().is_held());
    assert_eq!(proxies[0].connections(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_dead_node_gets_one_connection_in_50_milliseconds() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let guard = redlock_behind(&proxies, PATIENCE).await.try_acquire(KEY, TTL).await.unwrap();

    // The proxy still accepts and counts the connections on which the release is retried.
    servers[0].kill9();
    let started = Instant::now();
    drop(guard);
    eventually(PATIENCE, || proxies[0].connections() > 10);

    // The first connection is the old one, and the second one replaces it without a pause.
    let pauses = u32::try_from(proxies[0].connections() - 2).unwrap();
    assert!(started.elapsed() >= pauses * ms(50), "{pauses} pauses in {:?}", started.elapsed());
}

/// Without `INFO`, the coordinator could not tell that a server is listed twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_does_not_identify_itself_has_no_vote() {
    let servers = start::<1>();
    let mut operator = servers[0].connect();
    operator.run("ACL SETUSER app on >password ~* +@all -info").assert_ok();

    let url = format!("redis://app:password@{}", servers[0].addr());
    let redlock = Redlock::with_node_timeout([url], PATIENCE).unwrap();
    let error = redlock.try_acquire(KEY, TTL).await.unwrap_err();
    assert!(matches!(error, RedlockError::Rejected(_)), "{error}");

    operator.run("ACL SETUSER app +info").assert_ok();
    assert!(redlock.try_acquire(KEY, TTL).await.unwrap().is_held());
}

/// For each connection to this port that sends TCP keepalives: the time until the next one, as Linux shows it.
#[cfg(target_os = "linux")]
fn keepalive_timers(port: u16) -> Vec<Duration> {
    let timer_of = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let centiseconds = u64::from_str_radix(fields[5].strip_prefix("02:")?, 16).unwrap();

        fields[2].ends_with(&format!(":{port:04X}")).then_some(ms(10 * centiseconds))
    };

    std::fs::read_to_string("/proc/net/tcp").unwrap().lines().skip(1).filter_map(timer_of).collect()
}

/// A firewall forgets a connection that stays silent, often after a minute.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn idle_connections_send_tcp_keepalives() {
    let servers = start::<1>();
    let redlock = redlock(&servers);
    serve_waiters(&redlock, &servers[0], 1).await;

    // The shared connection, and the one of the waiter.
    eventually(PATIENCE, || {
        let timers = keepalive_timers(servers[0].port());
        timers.len() == 2 && timers.iter().all(|timer| *timer <= ms(15_000))
    });
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_applications_own_keepalive_setting_stays() {
    use redis::IntoConnectionInfo;
    use redis::io::tcp::{TcpSettings, socket2::TcpKeepalive};

    let servers = start::<1>();
    let settings = TcpSettings::default().set_keepalive(TcpKeepalive::new().with_time(TTL));
    let address = servers[0].url().into_connection_info().unwrap().set_tcp_settings(settings);

    let redlock = Redlock::with_node_timeout([address], PATIENCE).unwrap();
    until_requests_have_run(&redlock).await;

    eventually(PATIENCE, || keepalive_timers(servers[0].port()).iter().any(|timer| *timer > TTL / 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn locks_and_waits_follow_an_address_that_has_moved_to_a_successor() {
    let servers = start::<2>();
    let [old, successor] = &servers;
    let proxies = proxies(&servers[..1]);
    let redlock = redlock_behind(&proxies, PATIENCE).await;
    serve_waiters(&redlock, old, 2).await;

    // The open connections stay with the old server.
    proxies[0].retarget(successor.addr());
    follow(old, successor);

    let guard = redlock.try_acquire(KEY, TTL).await.unwrap();
    assert!(holder(successor).is_some());
    guard.release().await.unwrap();

    serve_waiters(&redlock, successor, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_release_is_retried_at_a_node_that_stays_a_replica() {
    let servers = start::<4>();
    follow(&servers[0], &servers[3]);

    let redlock = redlock(&servers[..3]);
    redlock.try_acquire(KEY, TTL).await.unwrap().release().await.unwrap();
    drop(redlock);

    // A worker would run for as long as it retries a release.
    until_background_tasks_end();
}
