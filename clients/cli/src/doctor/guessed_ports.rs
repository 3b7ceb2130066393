//! Finds out which addresses of a Sentinel URL were only wrong guesses.
//!
//! A Sentinel without a port, as in `redis-sentinel://a,b,c/locks`, gets two addresses: the host with 26379, and then
//! with 6379. Only one of them is a Sentinel. The other one is usually a server, and its failure is no finding.

use super::discovery::Target;

/// Whether an address that has failed is such a guess. `all` are the URL's addresses, and `working` its working Sentinels.
pub(super) fn is_wrong_guess(failed: &Target, all: &[Target], working: &[&Target]) -> bool {
    let other_port = match failed.port() {
        Some(26379) => Some(6379),
        Some(6379) => Some(26379),
        _ => return false,
    };
    let is_other_guess = |target: &Target| target.host() == failed.host() && target.port() == other_port;

    if !all.iter().any(is_other_guess) {
        return false;
    }
    if working.iter().any(|sentinel| is_other_guess(sentinel)) {
        return true;
    }

    // This host has no working Sentinel. The dead one probably has the port that the other Sentinels have.
    let is_in_use = |port| working.iter().any(|sentinel| sentinel.port() == port);
    is_in_use(other_port) && !is_in_use(failed.port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::redis::IntoConnectionInfo;
    use crate::doctor::discovery::Role;

    fn targets(addresses: &str) -> Vec<Target> {
        let urls = addresses.split_whitespace().map(|address| format!("redis://{address}"));

        urls.map(|url| Target::new(url.into_connection_info().unwrap(), Role::Sentinel)).collect()
    }

    /// The addresses that the doctor reports as failed, if only `working` answer.
    fn reported(all: &str, working: &str) -> String {
        let all = targets(all);
        let working = targets(working);
        let working: Vec<_> = working.iter().collect();

        let failed = all.iter().filter(|target| working.iter().all(|other| other.name() != target.name()));
        let reported = failed.filter(|target| !is_wrong_guess(target, &all, &working));

        reported.map(|target| target.name().replace("redis://", "")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_host_without_a_port_is_reported_only_if_it_has_no_sentinel() {
        let guesses = "a:26379 a:6379 b:26379 b:6379";

        assert_eq!(reported(guesses, "a:26379 b:26379"), "");
        assert_eq!(reported(guesses, "a:26379 b:6379"), "");
        assert_eq!(reported(guesses, "a:26379"), "b:26379");
        assert_eq!(reported(guesses, "a:6379"), "b:6379");
        assert_eq!(reported(guesses, ""), guesses);
    }

    #[test]
    fn an_address_without_a_second_guess_is_reported() {
        assert_eq!(reported("a:26379 a:26380", "a:26379"), "a:26380");
        assert_eq!(reported("a:26379 b:6379", "a:26379"), "b:6379");
        assert_eq!(reported("a:26379 a:6379 b:6379", "a:26379"), "b:6379");
    }
}
