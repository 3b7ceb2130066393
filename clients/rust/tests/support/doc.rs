// Included by the examples in the documentation: runs one on a fresh server that ends with it.

#[allow(dead_code, reason = "each example uses one of the two")]
pub(crate) fn with_server<F, O>(example: F)
where
    F: FnOnce(String) -> O,
    O: std::future::Future<Output = Result<(), Box<dyn std::error::Error>>>,
{
    let settings = redislock_testkit::Server::builder(redislock_testkit::Version::first());
    let server = settings.module(redislock_testkit::module_path()).start();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    if let Err(error) = runtime.block_on(example(server.url())) {
        panic!("{error}");
    }
}

#[allow(dead_code, reason = "each example uses one of the two")]
pub(crate) fn with_server_blocking<F>(example: F)
where
    F: FnOnce(String) -> Result<(), Box<dyn std::error::Error>>,
{
    let settings = redislock_testkit::Server::builder(redislock_testkit::Version::first());
    let server = settings.module(redislock_testkit::module_path()).start();
    if let Err(error) = example(server.url()) {
        panic!("{error}");
    }
}

/// Settings that give the server of a busy machine time to answer.
#[allow(dead_code, reason = "some examples show how a locker is made")]
pub(crate) fn patient(url: &str) -> redislock_client::LockerBuilder {
    redislock_client::Locker::builder().node(url).node_timeout(std::time::Duration::from_secs(5))
}
