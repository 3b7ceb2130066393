//! The example of the README. `make rust-install` also runs it as a program, outside the checkout.

#[allow(dead_code, reason = "its `main` only names the servers")]
#[path = "../../examples/three_servers.rs"]
mod example;

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_first_example_locks_on_three_servers() {
    let first_block = include_str!("../../README.md").split("```").nth(1).unwrap();
    let program = first_block.strip_prefix("rust,no_run\n").unwrap();
    assert!(include_str!("../../examples/three_servers.rs").contains(program));

    let servers = start::<3>();
    example::run_on(&redlock(&servers)).await.unwrap();

    for server in &servers {
        assert_eq!((calls(server, "lock.fence"), calls(server, "lock.release")), (1, 1));
    }
}
