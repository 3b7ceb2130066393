//! How long `exec` waits for a reply without `--node-timeout`.

use std::process::Stdio;
use std::thread::sleep;

use redislock_testkit::Proxy;

use crate::support::*;

/// With `appendfsync always`, each reply to a renewal waits for the disk.
#[test]
fn a_job_goes_on_while_its_only_server_replies_after_600_ms() {
    let server = server();
    let link = Proxy::new(server.addr());

    let mut call = exec(&[], &["--node", &link.url(), "--ttl", "8s"], "cat");
    let mut job = call.stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the job has the lock", || is_locked(&server, "k"));

    link.delay_replies(ms(600));
    sleep(ms(8500));
    drop(job.stdin.take());

    assert_eq!(end(&mut job), 0);
    assert!(!is_locked(&server, "k"));
}
