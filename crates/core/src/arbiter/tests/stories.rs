//! Plays every file in `crates/core/stories`, and compares the results with those that it expects. With
//! `UPDATE_EXPECT=1`, the results are written into the files instead. `story.rs` explains the language.

use super::story::play;
use std::string::{String, ToString};
use std::vec::Vec;
use std::{env, format, fs, println};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stories");

/// What stands before the name of each story.
const HEADING: &str = "\n== ";

/// The step of a line; `None` for a comment or an empty line.
fn step_of(line: &str) -> Option<&str> {
    let step = line.split_once("->").map_or(line, |(step, _)| step).trim();

    Some(step).filter(|step| !step.is_empty() && !step.starts_with('#'))
}

/// A story with the results that its steps really have. Its first line is its name.
fn with_results(story: &str) -> String {
    let mut lines: Vec<String> = story.split('\n').map(ToString::to_string).collect();
    let steps: Vec<&str> = story.lines().skip(1).filter_map(step_of).collect();
    let longest = steps.iter().map(|step| step.len()).max().unwrap_or(0);

    // If the arbiter panics, this is the last line of the test's output.
    println!("{}", lines[0]);

    let step_lines = lines.iter_mut().skip(1).filter(|line| step_of(line).is_some());
    for ((line, step), result) in step_lines.zip(&steps).zip(play(&steps)) {
        let column = line.find("->").unwrap_or(longest + 2);
        *line = if result.is_empty() { step.to_string() } else { format!("{step:<column$}-> {result}") };
    }

    lines.join("\n")
}

#[test]
fn every_story_has_its_expected_results() {
    let is_update = env::var("UPDATE_EXPECT").is_ok_and(|value| value == "1");
    let mut differences = String::new();

    for entry in fs::read_dir(FOLDER).unwrap() {
        let path = entry.unwrap().path();
        let expected = fs::read_to_string(&path).unwrap();

        let (title, stories) = expected.split_once(HEADING).expect("a file has at least one story");
        let stories: Vec<String> = stories.split(HEADING).map(with_results).collect();
        let actual = [title, &stories.join(HEADING)].join(HEADING);

        if is_update {
            fs::write(&path, actual).unwrap();
            continue;
        }

        for (index, (old, new)) in expected.lines().zip(actual.lines()).enumerate() {
            if old != new {
                differences += &format!("{}:{}\n- {old}\n+ {new}\n", path.display(), index + 1);
            }
        }
    }

    assert!(differences.is_empty(), "\n{differences}");
}

#[test]
fn wrong_missing_and_surplus_results_are_corrected() {
    let story = "name\n# why\nA acquire k 100  -> null\n@7  -> B: #2\nA release k\n";

    assert_eq!(with_results(story), "name\n# why\nA acquire k 100  -> #1\n@7\nA release k      -> 0\n");
}
