//! With no settings, a primary that may have been replaced stops granting, and its successor's quarantine covers the time
//! until then.

mod clusters;
mod margins;
mod ordinary_events;
mod reshards;
mod restarts;
mod sentinels;
mod stalls;
mod stops;
mod support;
