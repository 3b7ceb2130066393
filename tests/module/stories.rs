//! The core's snapshot tests ("stories"), played on real servers.
//!
//! They are in `crates/core/stories`, and `crates/core/src/arbiter/tests/story.rs` describes their format. The clock of
//! a real server can't be stopped, so a millisecond of a story is a minute here. Stories that move the clock, or that
//! inspect the core's private state, run only in the core.

mod notation;
mod player;
mod records;
mod script;

use redislock_testkit::{Server, Version, on_every_server};

use player::Player;
use script::Story;

/// Plays the stories of a file. `min_count` guards against a change that makes most of them unplayable.
fn play(version: Version, file: &str, min_count: usize) {
    let mut stories = Story::load_playable(file);
    if !version.has_client_unblock() {
        stories.retain(|story| story.steps().all(|step| step.words[0] != "unblock"));
    }
    assert!(stories.len() >= min_count, "{} stories of {file} only", stories.len());

    let mut player = Player::new(version);
    for story in &stories {
        player.check(story);
    }
}

#[test]
fn stories_of_holding() {
    on_every_server(|version| {
        play(version, "holding", 10);
    });
}

#[test]
fn stories_of_waiting() {
    on_every_server(|version| {
        play(version, "waiting", 10);
    });
}

#[test]
fn stories_of_sharing() {
    on_every_server(|version| {
        play(version, "sharing", 10);
    });
}

#[test]
fn stories_of_permits() {
    on_every_server(|version| {
        play(version, "permits", 9);
    });
}

#[test]
fn stories_of_retiring() {
    on_every_server(|version| {
        // Redis 6.2 has no CONFIG SET for modules.
        if version.is_redis_6() {
            let server = Server::builder(version).module_args(["retire", "yes"]).start();
            assert_eq!(server.connect().run("LOCK.ACQUIRE k A 1000").error_code(), "RETIRED");
        } else {
            play(version, "retiring", 3);
        }
    });
}

#[test]
fn stories_of_several_keys() {
    on_every_server(|version| {
        play(version, "several", 8);
    });
}

#[test]
fn stories_of_sessions() {
    on_every_server(|version| {
        play(version, "sessions", 4);
    });
}

#[test]
fn stories_of_events() {
    on_every_server(|version| {
        play(version, "events", 4);
    });
}
