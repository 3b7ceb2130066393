//! The tests of the program `redislock`. They are one test program, because each one takes long to link.

mod certificate_files;
mod cron;
mod doctor;
mod doctor_groups;
mod grace;
mod hints;
mod hold_times;
mod interruptions;
mod jobs;
mod kept_by_majority;
mod labels;
mod messages;
mod orphans;
mod overlaps;
mod password_files;
mod passwords;
mod program;
mod released;
mod secured;
mod slow_servers;
mod spellings;
mod stalls;
mod support;
mod top;
mod usage;
