//! Parses the nodes that the user has named with `--node` or REDISLOCK_NODES.

use redislock_client::without_password;

use crate::exit::{Failure, USAGE};

pub(crate) const DEFAULT: &str = "redis://127.0.0.1:6379";
pub(crate) const VARIABLE: &str = "REDISLOCK_NODES";

/// Where the list of nodes comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    CommandLine,
    Environment,
}

/// Returns the URL of each node. One value may list several nodes.
pub(crate) fn urls(values: &[String], source: Source) -> Result<Vec<String>, Failure> {
    let source_name = match source {
        Source::CommandLine => "--node",
        Source::Environment => VARIABLE,
    };

    parse(values, source).map_err(|why| Failure::new(USAGE, format!("{source_name}: {why}")))
}

fn parse(values: &[String], source: Source) -> Result<Vec<String>, String> {
    let mut urls = Vec::new();

    for value in values {
        let listed = redislock_client::node_urls(value).map_err(|error| error.to_string())?;

        if !listed.is_empty() {
            urls.extend(listed);
        } else if source == Source::Environment {
            urls.push(DEFAULT.to_owned());
        } else {
            // With `--node "$SERVER"` and an unset variable, a script must not lock on the default server.
            return Err(format!("{value:?} names no node"));
        }
    }

    if let Some(url) = urls.iter().find(|url| has_comma_in_login(url)) {
        return Err(format!(
            "the login of {:?} has a comma: percent-encode it as %2C",
            without_password(url)
        ));
    }

    Ok(urls)
}

/// Such a URL is ambiguous: `redis://a:1,:password@b` may be two nodes, or one.
fn has_comma_in_login(url: &str) -> bool {
    url.rsplit_once('@').is_some_and(|(login, _)| login.contains(','))
}

/// Whether a value names no node.
pub(crate) fn is_empty(value: &str) -> bool {
    redislock_client::node_urls(value).is_ok_and(|urls| urls.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_variable_is_not_set_and_an_empty_option_is_wrong() {
        for empty in ["", " ", "\"\"", "''"] {
            assert_eq!(urls(&[empty.into()], Source::Environment).unwrap(), [DEFAULT]);
            assert_eq!(urls(&[empty.into()], Source::CommandLine).unwrap_err().code, USAGE);
        }
    }
}
