//! Helpers that several command families use.

pub(crate) mod args;
mod reply;
mod sample;
mod scan;
mod ttl;
mod zset;

pub(crate) use self::{
    args::{
        at_least, check_timeout, database_index, existing_database, integer, multi_pop, negatable,
        parse_timeout, subcommand, take_options, wrong_operands,
    },
    reply::{check_reply_size, ok, write_help, write_optional, write_strings},
    sample::{distinct_positions, sample_positions},
    scan::{DEFAULT_SCAN_COUNT, MAX_PAGE_BYTES, MAX_SCAN_COUNT, MemberScan, matches_pattern, write_page},
    ttl::{TimeUnit, TtlOption, expire_at, invalid_expire_time, remaining_ttl},
    zset::{build_zset, set_scores, write_score},
};
