//! With no settings, a primary that may have been replaced makes no new holder, and renews only the leases that its
//! successor's quarantine outlasts.

mod clusters;
mod false_alarms;
mod margins;
mod ordinary_events;
mod refusals;
mod reshards;
mod restarts;
mod sentinels;
mod stalls;
mod support;
mod switches;
