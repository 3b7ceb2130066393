//! Compares the results of a story with the expected ones, or writes them into its source file.

use std::format;
use std::panic::Location;
use std::path::Path;
use std::string::{String, ToString};
use std::sync::{Mutex, PoisonError};
use std::vec::Vec;

/// Tests run in parallel, and one file has several stories.
static SOURCES: Mutex<()> = Mutex::new(());

/// Whether the stories are to be rewritten: `UPDATE_EXPECT=1`.
pub(super) fn is_update() -> bool {
    std::env::var("UPDATE_EXPECT").is_ok_and(|value| !matches!(&value[..], "" | "0"))
}

/// Writes these outcomes into the source of a story, which is an argument of the call at `place`.
pub(super) fn update(place: &Location<'_>, story: &str, outcomes: &[String]) {
    let _one_at_a_time = SOURCES.lock().unwrap_or_else(PoisonError::into_inner);
    // The compiler names files as seen from the workspace.
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(place.file());
    let source = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{place}: {error}"));
    let call = source.split_inclusive('\n').take(place.line() as usize - 1).map(str::len).sum();
    let (before, behind) = source.split_at(call);
    assert!(behind.contains(story), "{place}: the story is not written there as it is played");
    let updated = [before, &behind.replacen(story, &rewrite(story, outcomes), 1)].concat();
    if updated != source {
        std::fs::write(&path, updated).unwrap_or_else(|error| panic!("{place}: {error}"));
    }
}

/// The lines of a story as a diff: `-` is the expected result, and `+` the actual one.
pub(super) fn compare(story: &str, outcomes: &[String]) -> String {
    let actual = rewrite(story, outcomes);
    let lines = story.lines().zip(actual.lines()).map(|(old, new)| (old.trim(), new.trim()));
    lines
        .map(|(old, new)| if old == new { format!("  {old}\n") } else { format!("- {old}\n+ {new}\n") })
        .collect()
}

/// The story with these outcomes, one for each step.
fn rewrite(story: &str, outcomes: &[String]) -> String {
    let mut outcomes = outcomes.iter();
    let steps: Vec<_> = story
        .split('\n')
        .map(|line| {
            let step = line.split_once("->").map_or(line, |(step, _)| step).trim();
            let outcome = if step.is_empty() { None } else { outcomes.next() };
            (line, step, outcome.map_or("", String::as_str))
        })
        .collect();
    let longest = steps.iter().filter(|step| !step.2.is_empty()).map(|(_, step, _)| step.len()).max();
    let column = column(story, longest.unwrap_or(0));
    let lines = steps.iter().map(|(line, step, outcome)| {
        let indent = &line[..line.len() - line.trim_start().len()];
        if outcome.is_empty() {
            format!("{indent}{step}")
        } else {
            format!("{indent}{step:<column$}-> {outcome}")
        }
    });

    lines.collect::<Vec<_>>().join("\n")
}

/// The column of the arrows. It stays if the longest step fits before it. Otherwise it is the next tab stop of the
/// source file, in which a story begins in column 9.
fn column(story: &str, longest: usize) -> usize {
    let now = story.lines().find_map(|line| line.trim_start().find("->"));
    now.filter(|column| *column > longest).unwrap_or_else(|| (longest + 11).next_multiple_of(4) - 9)
}

#[test]
fn a_rewritten_story_keeps_its_form() {
    let outcomes = ["#1", "", "0, B: #2"].map(ToString::to_string);
    let story = "A acquire k 100    -> null\n         @7     -> B: #2\n         A release k";
    let updated = "A acquire k 100    -> #1\n         @7\n         A release k        -> 0, B: #2";
    assert_eq!(rewrite(story, &outcomes), updated);
    assert_eq!(rewrite(updated, &outcomes), updated);
    let fresh = "A acquire k 100\n         @7\n         A release k";
    assert_eq!(rewrite(fresh, &outcomes), updated);
    let compared = "- A acquire k 100    -> null\n+ A acquire k 100    -> #1\n- @7     -> B: #2\n+ @7\n";
    assert!(compare(story, &outcomes).starts_with(compared));
    assert!(compare(updated, &outcomes).lines().all(|line| line.starts_with("  ")));
}
