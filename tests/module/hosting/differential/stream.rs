//! Composes the stream of steps: single commands, transactions, scripts, and the sequences that are likely to find a fault.

use super::command::Command;
use super::exceptions::Exception;
use super::generator::{Generator, LONG};
use super::keys::Space;
use super::mode::Feature;
use super::step::{Step, View};

/// Runs the commands in ARGV, and collects their replies. Before each command stands the number of its words.
const RUN_ALL: &str = "
    local replies, at = {}, 1
    while at <= #ARGV do
        local count = tonumber(ARGV[at])
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + count))
        at = at + count + 1
    end";

/// Gives a key a TTL of one millisecond, if it is a lock.
const SHORTEN_IF_LOCK: &str =
    "if redis.call('TYPE', KEYS[1]).ok == 'redislock' then redis.call('PEXPIRE', KEYS[1], 1) end";

#[derive(Clone, Copy)]
enum Kind {
    Ordinary(Space),
    Lock,
    Guard(Space),
    Timed,
    TimedScript,
    Script,
    Transaction,
    Overwrite,
    ScriptOverOwnLock,
    EarlyExpiry,
    Malformed,
    Select,
    Swap,
    Shrink,
    Flush,
    Filler,
}

/// The steps of one pipeline.
pub(super) fn batch(generator: &mut Generator<'_>) -> Vec<Step> {
    let kinds = weighted_kinds(generator, false);
    let mut steps = Vec::new();

    for _ in 0..generator.pick(&[1, 10, 60, 60]) {
        generator.vary_slot();
        steps.extend(any_of(generator, &kinds));
    }

    steps
}

/// The kinds that the mode allows, each with its weight.
fn weighted_kinds(generator: &Generator<'_>, is_in_multi: bool) -> Vec<(Kind, usize)> {
    let case = generator.case;
    let only_if = |condition: bool, weight: usize| if condition { weight } else { 0 };

    // A full server may refuse any write, and one with `replicas` any grant. The plain server then skips that step, which
    // is not possible for a part of a transaction or script.
    let has_room = !case.evicts();
    let can_lock = !(is_in_multi && case.has(Feature::Replicas));
    let can_guard = can_lock && case.version.has_guard();
    let can_guard_tracked_keys = can_guard && !Exception::TrackingOfGuardedReads.applies(case);
    let can_flush = !(is_in_multi && Exception::OtherSlotsInTransaction.applies(case));
    let keeps_keys_without_ttl = !case.has(Feature::AllKeys);

    // Before Redis 7.2, PEXPIRE deletes the key if the millisecond passes while the command runs.
    let can_expire_early = case.version.release() >= (7, 2) && !is_in_multi;

    vec![
        (Kind::Ordinary(Space::Mixed), only_if(has_room, 250)),
        (Kind::Ordinary(Space::Ordinary), only_if(keeps_keys_without_ttl, 120)),
        (Kind::Ordinary(Space::Streams), only_if(keeps_keys_without_ttl, 25)),
        (Kind::Ordinary(Space::Timed), 90),
        (Kind::Lock, only_if(can_lock, 170)),
        (Kind::Guard(Space::Mixed), only_if(can_guard && has_room, 60)),
        (Kind::Guard(Space::Ordinary), only_if(can_guard_tracked_keys && keeps_keys_without_ttl, 20)),
        (Kind::Guard(Space::Streams), only_if(can_guard && keeps_keys_without_ttl, 5)),
        (Kind::Timed, 210),
        (Kind::TimedScript, 20),
        (Kind::Script, only_if(has_room, 20)),
        (Kind::Transaction, only_if(has_room && !is_in_multi, 40)),
        (Kind::Overwrite, only_if(has_room && !is_in_multi, 20)),
        (Kind::ScriptOverOwnLock, only_if(can_guard && !Exception::ValueOverEvictedLock.applies(case), 5)),
        (Kind::EarlyExpiry, only_if(can_expire_early, 3)),
        (Kind::Malformed, only_if(!Exception::CommandWithoutKey.applies(case), 2)),
        (Kind::Select, if is_in_multi { 200 } else { 10 }),
        (Kind::Swap, only_if(!case.is_cluster(), 2)),
        (Kind::Shrink, 5),
        (Kind::Flush, only_if(has_room && can_flush, 4)),
        (Kind::Filler, only_if(case.evicts(), 100)),
    ]
}

fn any_of(generator: &mut Generator<'_>, kinds: &[(Kind, usize)]) -> Vec<Step> {
    let mut point = generator.below(kinds.iter().map(|(_, weight)| weight).sum());

    for &(kind, weight) in kinds {
        if point < weight {
            return steps_of(generator, kind);
        }
        point -= weight;
    }

    unreachable!("the point lies below the sum of the weights")
}

fn steps_of(generator: &mut Generator<'_>, kind: Kind) -> Vec<Step> {
    match kind {
        Kind::Ordinary(Space::Timed) => vec![Step::unchecked(generator.ordinary(Space::Timed))],
        Kind::Ordinary(space) => vec![Step::same(generator.ordinary(space))],
        Kind::Lock => vec![lock(generator)],
        Kind::Guard(space) => guard(generator, space),
        Kind::Timed => vec![Step::unchecked(generator.timed())],
        Kind::TimedScript => vec![timed_script(generator)],
        Kind::Script => vec![script(generator)],
        Kind::Transaction => transaction(generator),
        Kind::Overwrite => overwrite(generator),
        Kind::ScriptOverOwnLock => vec![script_over_own_lock(generator)],
        Kind::EarlyExpiry => early_expiry(generator),
        Kind::Malformed => vec![Step::same(Command::new("GET"))],
        Kind::Select => vec![Step::same(generator.select())],
        Kind::Swap => vec![Step::same(generator.fill("SWAPDB %db %db", Space::Ordinary))],
        Kind::Shrink => vec![delete_many(generator, Space::Ordinary), delete_many(generator, Space::Mixed)],
        Kind::Flush => vec![flush(generator)],
        Kind::Filler => vec![Step::unchecked(generator.filler())],
    }
}

/// A key for a lock that the plain server models.
fn lock_key(generator: &mut Generator<'_>) -> String {
    // The primary could evict any value with a TTL, but it must restore a lock.
    generator.any_key(if generator.case.evicts() { Space::Locks } else { Space::Mixed })
}

fn lock(generator: &mut Generator<'_>) -> Step {
    let name =
        if generator.percent(65) { "LOCK.ACQUIRE" } else { generator.pick(&["LOCK.RENEW", "LOCK.RELEASE"]) };

    Step::lock(name, &lock_key(generator), generator.pick(&["anna", "ben"]))
}

fn guard(generator: &mut Generator<'_>, space: Space) -> Vec<Step> {
    let key = generator.key_named(Space::Locks, "guard");

    vec![Step::lock("LOCK.ACQUIRE", &key, "anna"), Step::guarded(generator.ordinary(space), &key, "anna")]
}

fn in_script(generator: &mut Generator<'_>, commands: &[Command]) -> Command {
    let result = if Exception::DeferredArrayLength.applies(generator.case) {
        "cjson.encode(replies)"
    } else {
        "replies"
    };
    let source = format!("{RUN_ALL} return {result}");

    // The declared key only tells a cluster the slot.
    let script = Command::new("EVAL").with(source).with(1).with(generator.key_named(Space::Timed, "script"));

    commands
        .iter()
        .fold(script, |script, command| script.with(command.words().len()).with_all(command.words()))
}

fn script(generator: &mut Generator<'_>) -> Step {
    let mut commands = Vec::new();

    while commands.len() < 3 {
        let space = generator.pick(&[Space::Mixed, Space::Mixed, Space::Ordinary]);
        let step =
            Step::same(if generator.percent(20) { generator.select() } else { generator.ordinary(space) });

        if step.view == View::Whole {
            commands.push(step.command);
        }
    }

    Step::same(in_script(generator, &commands))
}

fn timed_script(generator: &mut Generator<'_>) -> Step {
    let commands =
        [generator.select(), generator.timed(), generator.ordinary(Space::Timed), generator.timed()];

    Step::unchecked(in_script(generator, &commands))
}

/// A script reuses the memory of one call's arguments for the next call. So a key that the module keeps may be in a larger
/// allocation, which the server shrinks afterwards.
fn script_over_own_lock(generator: &mut Generator<'_>) -> Step {
    let key = generator.any_key(Space::Timed);
    let long_key = generator.key_named(Space::Timed, &"x".repeat(50));
    let commands = [
        Command::new(&format!("LOCK.ACQUIRE {key} anna")).with(LONG),
        Command::new("EXISTS").with_all([&long_key; 5]),
        Command::new(&format!("LOCK.GUARD {key} anna SET {key} v")),
    ];

    Step::unchecked(in_script(generator, &commands))
}

fn transaction(generator: &mut Generator<'_>) -> Vec<Step> {
    let mut steps = Vec::new();

    // The command after WATCH sometimes changes the watched key, and then EXEC must fail.
    if generator.percent(25) {
        steps.push(Step::same(generator.fill("WATCH %any", Space::Ordinary)));
        steps.push(Step::same(generator.ordinary(Space::Ordinary)));
    }

    let kinds = weighted_kinds(generator, true);
    let queued = (0..=generator.below(6)).flat_map(|_| any_of(generator, &kinds)).collect();

    steps.extend(Step::transaction(queued));
    steps
}

/// Many new locks make the table of keys grow, and values overwrite them while the server rehashes it.
fn overwrite(generator: &mut Generator<'_>) -> Vec<Step> {
    let keys: Vec<String> = (0..4 + generator.below(20)).map(|_| lock_key(generator)).collect();
    let locks = keys.iter().map(|key| Step::lock("LOCK.ACQUIRE", key, "anna"));
    let values =
        keys.iter().map(|key| Step::same(Command::new(generator.pick(&["SET", "MSET"])).with(key).with("v")));

    locks.chain(values).collect()
}

/// The key of a lock expires before its lease. The module must restore it, so nothing changes on the plain server.
fn early_expiry(generator: &mut Generator<'_>) -> Vec<Step> {
    let key = lock_key(generator);
    let shorten = Command::new("EVAL").with(SHORTEN_IF_LOCK).with(1).with(&key);

    [shorten, Command::new("DEBUG SLEEP 0.002"), Command::new("EXISTS").with(&key)]
        .map(Step::unchecked)
        .to_vec()
}

fn delete_many(generator: &mut Generator<'_>, space: Space) -> Step {
    Step::same(Command::new("DEL").with_all((0..40).map(|_| generator.any_key(space))))
}

fn flush(generator: &mut Generator<'_>) -> Step {
    let name = if generator.percent(80) { "FLUSHDB" } else { "FLUSHALL" };

    Step::same(Command::new(name).with(generator.pick(&["SYNC", "ASYNC"])))
}
