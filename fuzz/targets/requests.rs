//! Sequences of requests, events and time: the arbiter does what its naive model does.
//!
//! With the environment variable `STEPS` set, the steps of each input are printed.
#![no_main]

use libfuzzer_sys::fuzz_target;
use redislock_core::Scenario;

fuzz_target!(|bytes: &[u8]| {
    let scenario = Scenario::read(bytes);
    if std::env::var_os("STEPS").is_some() {
        eprint!("{scenario:?}");
    }
    scenario.play();
});
