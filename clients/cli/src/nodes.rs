//! The nodes that the user has named.

use crate::exit::{Failure, USAGE};

pub(crate) const DEFAULT: &str = "redis://127.0.0.1:6379";
pub(crate) const VARIABLE: &str = "REDISLOCK_NODES";

/// The URL of each node in these values, which come from the variable or from `--node`.
pub(crate) fn urls(values: &[String], from_variable: bool) -> Result<Vec<String>, Failure> {
    let source = if from_variable { VARIABLE } else { "--node" };
    let wrong = |why: String| Failure::new(USAGE, format!("{source}: {why}"));
    let mut urls = Vec::new();
    for value in values {
        match redislock_client::node_urls(value).map_err(|error| wrong(error.to_string()))? {
            found if !found.is_empty() => urls.extend(found),
            _ if from_variable => urls.push(DEFAULT.to_owned()),
            // A script that names its server must not lock on another one because a variable of its own is not set.
            _ => return Err(wrong(format!("{value:?} names no node"))),
        }
    }
    // `redis://a:1,:password@b` may be two nodes, or one.
    match urls.iter().find(|url| url.rsplit_once('@').is_some_and(|(login, _)| login.contains(','))) {
        Some(url) => {
            Err(wrong(format!("the login of {:?} has a comma: percent-encode it as %2C", without_login(url))))
        }
        None => Ok(urls),
    }
}

/// Whether a value names no node.
pub(crate) fn is_empty(value: &str) -> bool {
    redislock_client::node_urls(value).is_ok_and(|urls| urls.is_empty())
}

fn without_login(url: &str) -> String {
    let url = url.split('?').next().unwrap_or_default();
    match (url.find("://"), url.rfind('@')) {
        (Some(scheme), Some(at)) => format!("{}{}", &url[..scheme + 3], &url[at + 1..]),
        _ => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_variable_is_not_set_and_an_empty_option_is_wrong() {
        for empty in ["", " ", "\"\"", "''"] {
            assert_eq!(urls(&[empty.into()], true).unwrap(), [DEFAULT]);
            assert_eq!(urls(&[empty.into()], false).unwrap_err().code, USAGE);
        }
    }
}
