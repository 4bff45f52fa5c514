//! `kvstore bench cache`: the hit rate of a server that is used as a look-aside cache.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use clap::{Args, value_parser};
use futures_util::future::try_join_all;
use paxos_server::{
    Exit, Failure,
    internal::{ClientOptions, OutputFormat, print_json},
};

use super::target::key_name;
use crate::{
    cli::lines::print_line,
    net::Client,
    program::Result,
    resp::{Value, write},
};

#[derive(Clone, Debug, Args)]
pub(super) struct CacheOptions {
    /// The number of distinct keys
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..=999_999_999_999))]
    keys: u64,
    /// The exponent of the Zipf distribution, from 0 (all keys are equally popular) to 5
    #[arg(long, default_value_t = 0.99, value_parser = exponent)]
    zipf: f64,
    /// The length of values, in bytes
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(0..=8_388_608))]
    value_size: u32,
    /// The TTL of values [default: none]
    #[arg(long, value_parser = paxos_server::internal::duration)]
    ttl: Option<Duration>,
    /// The number of lookups that fill the cache before measuring starts
    #[arg(long, default_value_t = 3_000_000)]
    warm_up_lookups: u64,
    /// The number of lookups to measure
    #[arg(long, default_value_t = 3_000_000, value_parser = value_parser!(u64).range(1..))]
    lookups: u64,
    /// The number of clients, which are spread over the endpoints
    #[arg(long, default_value_t = 48, value_parser = value_parser!(u64).range(1..=10_000))]
    clients: u64,
    /// The number of lookups that a client sends at once
    #[arg(long, default_value_t = 32, value_parser = value_parser!(u64).range(1..=10_000))]
    pipeline: u64,
}

fn exponent(text: &str) -> Result<f64, String> {
    let exponent = text.parse().ok().filter(|exponent| (0.0..=5.0).contains(exponent));
    exponent.ok_or_else(|| "write a number from 0 to 5, such as 0.99".into())
}

/// The JSON field names are a stable interface.
#[derive(Debug, Default, serde::Serialize)]
struct Outcome {
    hit_rate: f64,
    lookups_per_second: f64,
    /// Failed commands, including those of the warm-up.
    errors: u64,
    first_error: Option<String>,
}

pub(super) async fn run(options: &CacheOptions, client: &ClientOptions) -> Result {
    let connect = |(seed, endpoint): (u64, &String)| {
        let endpoint = endpoint.clone();
        async move {
            let connection = Client::connect(&endpoint, client.timeout).await.map_err(failure)?;
            Ok::<_, Failure>(User {
                connection,
                random: fastrand::Rng::with_seed(seed),
                errors: 0,
                first_error: None,
            })
        }
    };
    let mut users =
        try_join_all((1..=options.clients).zip(client.endpoints.iter().cycle()).map(connect)).await?;
    look_up(&mut users, options, options.warm_up_lookups).await?;
    let started = Instant::now();
    let hits = look_up(&mut users, options, options.lookups).await?;
    let outcome = Outcome {
        hit_rate: hits as f64 / options.lookups as f64,
        lookups_per_second: options.lookups as f64 / started.elapsed().as_secs_f64(),
        errors: users.iter().map(|user| user.errors).sum(),
        first_error: users.into_iter().find_map(|user| user.first_error),
    };
    if client.output == OutputFormat::Json {
        print_json(&outcome);
    } else {
        let Outcome { hit_rate, lookups_per_second, errors, first_error } = &outcome;
        let example = first_error.as_ref().map_or_default(|error| format!(", such as: {error}"));
        print_line!(
            "{:.2}% hits, {lookups_per_second:.0} lookups/s, {errors} errors{example}",
            hit_rate * 100.0
        );
    }
    Ok(if outcome.errors == 0 { Exit::Ok } else { Exit::Error })
}

fn failure(error: impl ToString) -> Failure {
    Failure::error(error.to_string())
}

/// Divides `lookups` among the users, and returns the number of hits.
async fn look_up(users: &mut [User], options: &CacheOptions, lookups: u64) -> Result<u64> {
    let share = |index: u64| lookups / options.clients + u64::from(index < lookups % options.clients);
    let runs = (0..).zip(users).map(|(index, user)| user.look_up(options, share(index)));
    Ok(try_join_all(runs).await?.iter().sum())
}

/// A client that reads keys, and writes those that are missing.
struct User {
    connection: Client,
    random: fastrand::Rng,
    errors: u64,
    first_error: Option<String>,
}

impl User {
    async fn look_up(&mut self, options: &CacheOptions, mut lookups: u64) -> Result<u64> {
        let value = vec![b'x'; options.value_size as usize];
        let ttl = options.ttl.map(|ttl| ttl.as_millis().to_string());
        let set_options: Vec<&[u8]> = ttl.iter().flat_map(|millis| [&b"PX"[..], millis.as_bytes()]).collect();
        let mut hits = 0;
        let mut commands = BytesMut::new();
        while lookups > 0 {
            let draw = |_| key_name(zipf(options.keys, options.zipf, self.random.f64()));
            let keys: Vec<_> = (0..lookups.min(options.pipeline)).map(draw).collect();
            lookups -= keys.len() as u64;
            keys.iter().for_each(|key| write::command(&mut commands, &[b"GET", key]));
            let replies = self.exchange(&commands.split(), keys.len()).await?;
            hits += replies.iter().filter(|reply| matches!(reply, Value::Bulk(_))).count() as u64;
            let missed: Vec<_> =
                keys.iter().zip(replies).filter(|(_, reply)| *reply == Value::Null).collect();
            for (key, _) in &missed {
                let set: [&[u8]; 3] = [b"SET", &key[..], &value];
                write::command(&mut commands, &[&set[..], &set_options].concat());
            }
            self.exchange(&commands.split(), missed.len()).await?;
        }
        Ok(hits)
    }

    async fn exchange(&mut self, commands: &[u8], count: usize) -> Result<Vec<Value>> {
        let mut replies = Vec::with_capacity(count);
        self.connection.exchange(commands, count, |reply| replies.push(reply)).await.map_err(failure)?;
        for reply in &replies {
            if let Value::Error(error) = reply {
                self.errors += 1;
                self.first_error.get_or_insert_with(|| error.clone());
            }
        }
        Ok(replies)
    }
}

/// Maps a uniform number in `0..1` to a key below `keys`, of which 0 is the most popular. It inverts the
/// integral of `x^-exponent`, which approximates Zipf's law without a table.
fn zipf(keys: u64, exponent: f64, uniform: f64) -> u64 {
    let low = 0.5_f64;
    let high = keys as f64 + 0.5;
    let power = 1.0 - exponent;
    let rank = if power.abs() < 1e-9 {
        low * (high / low).powf(uniform)
    } else {
        (low.powf(power) + uniform * (high.powf(power) - low.powf(power))).powf(power.recip())
    };
    ((rank - low) as u64).min(keys - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn popularity_falls_with_the_rank_as_the_exponent_says() {
        for (exponent, expected) in [(0.0, 1.0), (0.5, 2.0), (1.0, 4.0), (2.0, 16.0)] {
            let mut counts = [0_u32; 20];
            (0..100_000).for_each(|at| counts[zipf(20, exponent, f64::from(at) / 1e5) as usize] += 1);
            let ratio = f64::from(counts[4]) / f64::from(counts[19]);
            assert!((ratio / expected - 1.0).abs() < 0.03, "{ratio} for {exponent}");
        }
    }
}
