//! Servers that replay the transactions of their append-only file with the ACL permissions of the default user
//! (valkey-io/valkey#3983).

use std::ops::Range;

use super::access::User;
use super::facts::{Facts, Version};
use super::finding::Finding;

const AFFECTED_REDIS: Range<Version> = [7, 0, 0]..[8, 6, 0];
const AFFECTED_VALKEY: Range<Version> = [7, 0, 0]..[9, 1, 2];

/// From this version of the server on, the module's own AOF records are replayed in spite of the bug.
const FIRST_SERVER_THAT_KEEPS_LOCKS: Version = [7, 0, 6];

pub(super) fn examine(server: &Facts) -> Vec<Finding> {
    restricted_default_user(server).into_iter().collect()
}

fn restricted_default_user(server: &Facts) -> Option<Finding> {
    let version = affected_version(server).filter(|_| server.info("aof_enabled") == "1")?;
    let mut users = server.users.iter().filter_map(|line| User::parse(line));
    let user = users.find(|user| user.name == "default").filter(|user| !user.is_unrestricted(server))?;

    let loss = if version >= FIRST_SERVER_THAT_KEEPS_LOCKS {
        "Grants survive, but other commands in MULTI or scripts are lost, also a RENAME or RESTORE of a lock."
    } else {
        "Locks are lost, and are granted again. So are other commands in MULTI or scripts."
    };
    let why = format!(
        "After a restart, this server skips each command in a transaction of its AOF that the default user may not \
         run. {loss} Move all clients and replicas of that user to users of their own. Then turn it off and give it \
         all permissions, which no connection can use while it is off. Or upgrade to Redis 8.6 or Valkey 9.1.2."
    );

    // A user that is on would pass these permissions on to its clients.
    let commands = if user.is_on {
        Vec::new()
    } else {
        let change = server.cli_command(&["ACL", "SETUSER", "default", "~*", "&*", "+@all"]);
        [change].into_iter().chain(server.save_users_command()).collect()
    };

    Some(server.finding("replay", "the default user may not replay the append-only file", why, commands))
}

/// The server's version, if it has the bug.
fn affected_version(server: &Facts) -> Option<Version> {
    let affected = if server.is_valkey() { AFFECTED_VALKEY } else { AFFECTED_REDIS };

    server.version().filter(|version| affected.contains(version))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFF: &str = "off resetchannels -@all";

    fn server(version: &str, default_user: &str) -> Facts {
        let info = format!("redis_version:7.2.4\n{version}\naof_enabled:1");

        Facts {
            info: Facts::parse_info(&info),
            users: vec!["user app on nopass ~* +@all".to_owned(), format!("user default {default_user}")],
            categories: [("rename".to_owned(), vec!["@keyspace".to_owned()])].into(),
            ..Facts::default()
        }
    }

    #[test]
    fn only_servers_with_the_bug_and_an_append_only_file_are_found() {
        for (version, is_found) in [
            ("redis_version:6.2.14", false),
            ("redis_version:7.0.15", true),
            ("redis_version:8.4.2", true),
            ("redis_version:8.6.0", false),
            ("redis_version:8.10.0", false),
            ("valkey_version:9.1.0", true),
            ("valkey_version:9.1.2", false),
        ] {
            let mut server = server(version, OFF);
            assert_eq!(examine(&server).len(), usize::from(is_found), "{version}");

            server.info.insert("aof_enabled".into(), "0".into());
            assert_eq!(examine(&server), [], "{version}");
        }
    }

    #[test]
    fn only_a_user_that_is_off_is_given_all_rights() {
        let commands =
            |user| examine(&server("valkey_version:9.1.0", user)).pop().map(|found| found.commands);

        assert_eq!(commands(OFF).unwrap(), ["redis-cli ACL SETUSER default '~*' '&*' +@all"]);
        assert_eq!(commands("on nopass ~cache:* +@all"), Some(Vec::new()));
        assert_eq!(commands("off ~* &* +@all"), None);
        assert_eq!(commands("on #1f2e ~* &* +@all -@dangerous"), None);
        assert_eq!(commands("on #1f2e ~* &* +@all -@keyspace"), Some(Vec::new()));
    }

    #[test]
    fn it_says_whether_locks_are_lost() {
        for (version, loses_locks) in [("7.0.15", false), ("7.0.5", true)] {
            let found = examine(&server(&format!("redis_version:{version}"), OFF));

            assert_eq!(found[0].why.contains("Locks are lost"), loses_locks, "{version}");
        }
    }
}
