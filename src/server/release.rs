//! Which server this is. Only for bugs of certain releases: for features, ask whether the API has them.

use crate::ffi::Ctx;

/// The family and the version of a server.
#[derive(Clone, Copy)]
pub(super) enum Release {
    Redis(Version),
    Valkey(Version),
}

impl Release {
    /// What INFO says of this server.
    pub(super) fn of(ctx: Ctx<'_>) -> Option<Self> {
        let version = |field| Version::parse(&ctx.server_info(c"server", &[field]).pop()??);

        // Valkey reports a version of Redis, too.
        version(c"valkey_version").map(Self::Valkey).or_else(|| version(c"redis_version").map(Self::Redis))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    major: u32,
    minor: u32,
    patch: u32,
}

impl Version {
    pub(super) const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(['.', '-']).map(|number| number.parse().ok());

        Some(Self::new(numbers.next()??, numbers.next()??, numbers.next()??))
    }
}
