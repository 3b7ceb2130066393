//! The constants of `redislock.h`, which `build.rs` translates to Rust.

include!(concat!(env!("OUT_DIR"), "/redislock.rs"));
