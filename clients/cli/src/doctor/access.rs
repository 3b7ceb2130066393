//! Rules for ACL users that have more permissions on locks than they need.

use super::facts::Facts;
use super::finding::Finding;

/// A user who may send this command takes locks.
pub(super) const ACQUIRE_COMMAND: &str = "lock.acquire";
/// A user who may send this command is an administrator. CONFIG or ACL would not show that, since some of their
/// subcommands are for everybody.
pub(super) const ADMIN_COMMAND: &str = "shutdown";
/// The commands that show or end the locks of all owners.
pub(super) const OPERATOR_COMMANDS: [&str; 6] =
    ["lock.break", "lock.busy", "lock.log", "lock.quarantine", "flushall", "flushdb"];
/// The commands that move a lock, or select its database.
pub(super) const MOVE_COMMANDS: [&str; 3] = ["rename", "move", "select"];

pub(super) fn examine(server: &Facts) -> Vec<Finding> {
    let users = server.users.iter().filter_map(|line| User::parse(line));
    let users: Vec<_> = users.filter(|user| user.is_on && user.may_send(server, ACQUIRE_COMMAND)).collect();

    let mut findings: Vec<_> = users.iter().filter_map(|user| excess_permissions(server, user)).collect();

    let needs_no_login = users.iter().any(|user| user.name == "default" && user.has_no_password);
    if needs_no_login && is_exposed(server) {
        findings.push(missing_password(server));
    }

    findings
}

/// A user who takes locks and is no administrator belongs to an application, and does not need the operators' commands.
fn excess_permissions(server: &Facts, user: &User<'_>) -> Option<Finding> {
    if user.may_send(server, ADMIN_COMMAND) || !server.categories.contains_key(ADMIN_COMMAND) {
        return None;
    }

    let allowed: Vec<_> =
        OPERATOR_COMMANDS.into_iter().filter(|command| user.may_send(server, command)).collect();

    (!allowed.is_empty()).then(|| {
        let list = allowed.join(", ").to_uppercase();
        let why = "This user takes locks, so it seems to belong to an application. With these commands, a mistake in \
                   that application can show or end the locks of all others. Deny each command by its name, unless \
                   the application needs it. Before Redis 7.2, `-@dangerous` does not cover the commands of modules.";

        let denials = user.denials(server, &allowed);
        let words = ["ACL", "SETUSER", user.name].into_iter().chain(denials.iter().map(String::as_str));
        let change = server.cli_command(&words.collect::<Vec<_>>());

        let commands = [change].into_iter().chain(server.save_users_command()).collect();
        server.finding("access", format!("the user {} may send {list}", user.name), why, commands)
    })
}

/// Whether other machines can connect without a password. In Redis 6.2, protected mode has no effect if `bind` is set.
fn is_exposed(server: &Facts) -> bool {
    let (Some(addresses), Some(protected)) = (server.setting("bind"), server.setting("protected-mode"))
    else {
        return false;
    };

    let is_local = |address: &str| {
        let address = address.trim_start_matches('-');
        address.starts_with("127.") || address == "::1" || address == "localhost"
    };
    let listens_externally = addresses.is_empty() || !addresses.split_whitespace().all(is_local);

    let ignores_protected_mode = server.info("redis_version").starts_with("6.") && !addresses.is_empty();
    listens_externally && (protected == "no" || ignores_protected_mode)
}

fn missing_password(server: &Facts) -> Finding {
    let problem = "the user default has no password";

    // A password on one server of a group would lock the others out.
    if !server.is_alone() {
        let why = "Anybody who can reach the server can end all locks. Choose a password. Give it to your \
                   applications, to all servers of the group as masterauth, and to the Sentinels as auth-pass. Only \
                   then set requirepass on each server.";
        return server.finding("password", problem, why, Vec::new());
    }

    let why = "Anybody who can reach the server can end all locks. Choose a password, and give it to all \
               applications first, because their new connections will need it. Then run the command by itself, and \
               type the password: it reads the next line of input.";
    let set = server.cli_command(&["CONFIG", "SET", "requirepass"]);

    // An ACL file overrides requirepass at the next start, so the password must be saved there.
    let keep = server.save_users_command().map(|line| format!(" && {line}")).unwrap_or_default();
    let command = format!("read -r REDISCLI_AUTH && {set} \"$REDISCLI_AUTH\" && export REDISCLI_AUTH{keep}");
    server.finding("password", problem, why, vec![command])
}

/// One line of ACL LIST.
pub(super) struct User<'a> {
    pub(super) name: &'a str,
    pub(super) is_on: bool,
    has_no_password: bool,
    /// A command is allowed if the root rules allow it, or the rules of any selector.
    root_rules: Vec<&'a str>,
    selectors: Vec<Vec<&'a str>>,
}

impl<'a> User<'a> {
    /// Reads a line such as `user app on #1f.. ~* &* +@all -@dangerous (~x +get)`.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let (name, rules) = line.strip_prefix("user ")?.split_once(' ')?;

        let mut lists = rules.split(" (");
        let root_rules: Vec<_> = lists.next()?.split_whitespace().collect();
        let selectors = lists.map(|selector| selector.strip_suffix(')').unwrap_or(selector));

        Some(Self {
            name,
            is_on: root_rules.contains(&"on"),
            has_no_password: root_rules.contains(&"nopass"),
            root_rules,
            selectors: selectors.map(|selector| selector.split_whitespace().collect()).collect(),
        })
    }

    fn rule_lists(&self) -> impl Iterator<Item = &Vec<&'a str>> {
        std::iter::once(&self.root_rules).chain(&self.selectors)
    }

    /// Whether it has all keys, and all commands except some that have nothing to do with locks.
    pub(super) fn is_unrestricted(&self, server: &Facts) -> bool {
        let has_all = |rules: &Vec<&str>| rules.contains(&"~*") && rules.contains(&"+@all");

        // COMMAND INFO may be denied to the doctor.
        let may_send =
            |command: &str| self.may_send(server, command) || !server.categories.contains_key(command);

        self.rule_lists().any(has_all) && may_send(ACQUIRE_COMMAND) && MOVE_COMMANDS.into_iter().all(may_send)
    }

    /// Whether it may send a command that this server has, for some keys.
    fn may_send(&self, server: &Facts, command: &str) -> bool {
        self.rule_lists().any(|rules| allows(rules, server, command))
    }

    /// The arguments of ACL SETUSER that deny these commands, and change nothing else.
    fn denials(&self, server: &Facts, commands: &[&str]) -> Vec<String> {
        let denied: Vec<String> = commands.iter().map(|command| format!("-{command}")).collect();
        let mut arguments = denied.clone();

        // A root rule does not restrict a selector, and a selector can't be changed. So all selectors are written anew.
        let allows_any = |rules: &Vec<&str>| commands.iter().any(|command| allows(rules, server, command));

        if self.selectors.iter().any(allows_any) {
            arguments.push("clearselectors".to_owned());

            for rules in &self.selectors {
                arguments.push(format!("({} {})", rules.join(" "), denied.join(" ")));
            }
        }

        arguments
    }
}

/// Whether one list of rules allows a command. The last rule that covers the command decides.
fn allows(rules: &[&str], server: &Facts, command: &str) -> bool {
    let Some(categories) = server.categories.get(command) else { return false };

    let covers = |rule: &str| match rule.strip_prefix('@') {
        Some("all") => true,
        Some(category) => categories.iter().any(|name| name.trim_start_matches('@') == category),
        None => rule.eq_ignore_ascii_case(command),
    };
    let decides = |rule: &&str| match rule.split_at_checked(1) {
        Some(("+", rule)) if covers(rule) => Some(true),
        Some(("-", rule)) if covers(rule) => Some(false),
        _ => None,
    };

    rules.iter().rev().find_map(decides).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server of 7.0, which has no categories for the commands of modules, or a newer one.
    fn server(has_categories: bool, user: &str) -> Facts {
        let module: &[&str] = if has_categories { &["@write", "@lock"] } else { &[] };
        let dangerous: &[&str] = if has_categories { &["@write", "@dangerous", "@lock"] } else { &[] };
        let list = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let categories = [
            (ACQUIRE_COMMAND, list(module)),
            ("lock.break", list(dangerous)),
            ("flushall", list(&["@keyspace", "@write", "@slow", "@dangerous"])),
            (ADMIN_COMMAND, list(&["@admin", "@slow", "@dangerous"])),
        ];

        Facts {
            users: vec![user.to_owned()],
            categories: categories.map(|(name, names)| (name.to_owned(), names)).into(),
            ..Facts::default()
        }
    }

    #[test]
    fn applications_with_rights_of_operators_are_found() {
        for (has_categories, rules, expected) in [
            (false, "+@all -@dangerous", "-lock.break"),
            (false, "+@all -@dangerous -LOCK.BREAK", ""),
            (true, "+@all -@dangerous", ""),
            (true, "-@all +ping +@lock", "-lock.break"),
            (true, "-@all +@lock -@dangerous", ""),
            (true, "-@all +@write +@lock", "-lock.break -flushall"),
            (true, "-@all +@lock -lock.break +flushall", "-flushall"),
            (
                true,
                "-@all +@lock -@dangerous (~x -@all +flushall)",
                "-flushall clearselectors '(~x -@all +flushall -flushall)'",
            ),
            (false, "-@all +ping +lock.acquire +lock.release", ""),
            // An operator, who takes no locks, and an administrator.
            (false, "-@all +lock.info +lock.break", ""),
            (true, "+@all", ""),
        ] {
            let server = server(has_categories, &format!("user app on #1f2e ~lock:* resetchannels {rules}"));
            let commands: Vec<_> =
                examine(&server).into_iter().flat_map(|finding| finding.commands).collect();

            let expected = match expected {
                "" => vec![],
                denied => vec![format!("redis-cli ACL SETUSER app {denied}")],
            };
            assert_eq!(commands, expected, "{rules}");
        }

        assert_eq!(examine(&server(false, "user app off ~* &* +@all -@dangerous")), []);
    }

    #[test]
    fn an_application_that_may_end_a_quarantine_is_found() {
        let mut server = server(false, "user app on #1f2e ~* +@all -@dangerous -lock.break");
        server.categories.insert("lock.quarantine".into(), Vec::new());

        assert_eq!(examine(&server)[0].commands, ["redis-cli ACL SETUSER app -lock.quarantine"]);
    }

    #[test]
    fn a_server_is_open_when_others_reach_it_without_a_password() {
        for (version, bind, protected, user, open) in [
            ("7.0.15", "* -::*", "no", "on nopass ~* &* +@all", true),
            ("7.0.15", "* -::*", "yes", "on nopass ~* &* +@all", false),
            ("7.0.15", "127.0.0.1 -::1", "no", "on nopass ~* &* +@all", false),
            ("6.2.14", "10.0.0.1", "yes", "on nopass ~* &* +@all", true),
            ("6.2.14", "", "yes", "on nopass ~* &* +@all", false),
            ("8.2.3", "10.0.0.1", "no", "on #1f2e ~* &* +@all", false),
            ("8.2.3", "10.0.0.1", "no", "off nopass ~* &* +@all", false),
            ("8.2.3", "10.0.0.1", "no", "on nopass resetchannels -@all +ping", false),
        ] {
            let mut server = server(true, &format!("user default {user}"));
            server.info.insert("redis_version".into(), version.into());
            server.settings.insert("bind".into(), bind.into());
            server.settings.insert("protected-mode".into(), protected.into());

            let found = examine(&server).iter().any(|finding| finding.rule == "password");
            assert_eq!(found, open, "{version} {bind} {protected} {user}");
        }
    }
}
