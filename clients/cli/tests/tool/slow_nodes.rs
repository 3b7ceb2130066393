//! `exec` over Redlock, while all nodes reply after the default node timeout.

use std::io::Read;
use std::process::Stdio;
use std::thread::sleep;

use redislock_testkit::Proxy;

use crate::support::*;

#[test]
fn a_job_goes_on_while_its_three_nodes_reply_after_700_ms() {
    let servers = servers(3);
    let links: Vec<_> = servers.iter().map(|server| Proxy::new(server.addr())).collect();
    let nodes = links.iter().map(Proxy::url).collect::<Vec<_>>().join(" ");

    let mut call = exec(&[], &["--ttl", "8s"], "echo started; cat");
    let mut job = call.env("REDISLOCK_NODES", nodes).stdin(Stdio::piped()).spawn().unwrap();
    job.stdout.as_mut().unwrap().read_exact(&mut [0; 8]).unwrap();

    links.iter().for_each(|link| link.delay_replies(ms(700)));
    sleep(ms(8500));
    drop(job.stdin.take());

    assert_eq!(end(&mut job), 0);
}
