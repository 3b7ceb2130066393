//! Runs `redislock doctor`, and the commands that it gives.

use std::io::Write;
use std::process::{Command, Stdio};

use redislock_testkit::{Builder, Server, Version, heed_signals, login, module_path};
use serde_json::Value;

use crate::support::{code, redislock, text};

/// A server with the configuration that the manual advises, and a limit of memory.
pub(crate) fn good(version: Version) -> Builder {
    heed_signals();
    let example =
        include_str!("../../../../../redis.conf.example").lines().filter_map(|line| line.split_once(' '));
    let settings =
        example.filter(|(name, _)| !name.starts_with('#') && !matches!(*name, "loadmodule" | "port"));
    let server = Server::builder(version).module(module_path()).config("maxmemory", "200mb");
    settings.fold(server, |server, (name, value)| server.config(name, value))
}

pub(crate) struct Diagnosis {
    pub(crate) status: i32,
    pub(crate) findings: Vec<Value>,
    /// What was said on standard error.
    pub(crate) remarks: String,
}

impl Diagnosis {
    pub(crate) fn rules(&self) -> Vec<&str> {
        self.findings.iter().map(|finding| finding["rule"].as_str().unwrap()).collect()
    }

    /// Whether this field of the first finding contains these words.
    pub(crate) fn says(&self, field: &str, words: &str) -> bool {
        self.findings[0][field].as_str().unwrap().contains(words)
    }

    /// The explanation of the finding of this rule.
    #[track_caller]
    pub(crate) fn why(&self, rule: &str) -> &str {
        let finding = self.findings.iter().find(|finding| finding["rule"] == rule);

        finding.unwrap_or_else(|| panic!("no {rule} in {:?}", self.findings))["why"].as_str().unwrap()
    }

    /// Runs the commands as they are written, with this typed in.
    pub(crate) fn fix(&self, input: &str) {
        for command in self.findings.iter().flat_map(|finding| finding["commands"].as_array().unwrap()) {
            let command = command.as_str().unwrap();
            let mut shell = Command::new("sh");
            shell.args(["-c", command]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
            if command.contains(&format!("--user {}", login::USER)) {
                shell.env("REDISCLI_AUTH", login::PASSWORD);
            }
            let mut shell = shell.spawn().unwrap();
            shell.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
            let output = shell.wait_with_output().unwrap();
            let said = text(&output.stdout);
            assert!(said.starts_with("OK") || said.starts_with("Background"), "{command}: {output:?}");
        }
    }
}

pub(crate) fn doctor(urls: &[&str], options: &[&str]) -> Diagnosis {
    let mut program = redislock(&[]);
    urls.iter().for_each(|url| _ = program.args(["--node", url]));
    let output = program.args(["--json", "doctor"]).args(options).output().unwrap();
    let findings = text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    Diagnosis { status: code(&output), findings, remarks: text(&output.stderr) }
}

#[track_caller]
pub(crate) fn is_well(urls: &[&str]) {
    let Diagnosis { status, findings, remarks } = doctor(urls, &[]);
    assert_eq!((status, findings, remarks.as_str()), (0, vec![], ""));
}

#[track_caller]
pub(crate) fn passes_the_probe(urls: &[&str]) {
    let Diagnosis { status, findings, remarks } = doctor(urls, &["--probe"]);
    assert_eq!((status, findings, remarks.as_str()), (0, vec![], ""));
}
