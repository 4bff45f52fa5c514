//! `CONFIG`.

use kvstore_engine::{CommandError, Flags, glob::matches, op};

use super::{info, reply::texts};
use crate::{
    coordinator::{RequestError, invalid},
    resp::{Args, excerpt, write},
    server::context::{ALWAYS, Context, Env, HandlerResult, Row, run_async},
    services::{acl::DEFAULT_USER, catalog::Subcommand},
    settings::{Effect, Setting},
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "config",
    -2,
    ALWAYS.and(Flags::NOSCRIPT),
    run_async!(config),
    "Returns and changes settings",
)
.subcommands(&[
    Subcommand::new("get", -3, "<pattern> ...", "Return the settings whose names match").admin(),
    Subcommand::new("reset", -3, "<name> ...", "Undo CONFIG SET, so that flags and defaults apply again")
        .admin(),
    Subcommand::new("resetstat", 2, "", "Reset the statistics of INFO").admin(),
    Subcommand::new("rewrite", 2, "", "Do nothing: CONFIG SET is already persistent").admin(),
    Subcommand::new("set", -4, "(<name> <value>) ...", "Change settings on all nodes, persistently").admin(),
])];

/// What `CONFIG GET` shows instead of the password.
const HIDDEN_PASSWORD: &str = "(set)";

async fn config(cx: &mut Context<'_>) -> HandlerResult {
    let env = cx.env;
    let args = cx.args.skip(2);
    match cx.subcommand {
        "get" => {
            get(cx, args);
            return Ok(());
        }
        "set" => set(env, args).await?,
        "reset" => reset(env, args).await?,
        // Before the settings are replicated, a success would falsely promise that they survive a restart.
        "rewrite" => env.coordinator.require("config|rewrite", &op::SET_SETTINGS).await?,
        _ => {
            info::reset_stats(env);
            env.call_other_nodes(&[info::RESET_STATS_REQUEST]).await?;
        }
    }
    cx.ok()
}

fn get(cx: &mut Context<'_>, patterns: Args<'_>) {
    let patterns: Vec<_> = patterns.from(0).map(<[u8]>::to_ascii_lowercase).collect();
    let mut found: Vec<_> = Setting::all().flat_map(|it| it.names().map(move |name| (name, it))).collect();
    found.retain(|(name, _)| patterns.iter().any(|pattern| matches(pattern, name.as_bytes())));
    found.sort_unstable_by_key(|(name, _)| *name);
    write::map(cx.reply, found.len());
    for (name, setting) in found {
        texts(cx.reply, &[name, &value(cx.env, setting)]);
    }
}

fn value(Env { cluster, services, .. }: Env<'_>, setting: &Setting) -> String {
    let yes_or_no = |is_set| if is_set { "yes" } else { "no" };
    let value = match setting.name {
        "availability-zone" => cluster.directory.zone(),
        "cluster-enabled" => yes_or_no(cluster.is_redis_cluster()),
        "port" => cluster.settings.addresses.host_and_port().1,
        "protected-mode" => yes_or_no(services.auth.users.protected_mode),
        // Only a hash of the password is stored.
        "requirepass" if !services.auth.users.default_needs_no_password() => HIDDEN_PASSWORD,
        _ => return services.config.get(setting),
    };
    value.to_owned()
}

/// Changes nothing unless all values are valid.
async fn set(env: Env<'_>, args: Args<'_>) -> HandlerResult {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax.into());
    }
    let mut names = Vec::new();
    let mut changes = Vec::new();
    let mut password = None;
    for (name, new) in args.from(0).step_by(2).zip(args.from(1).step_by(2)) {
        let setting = find("SET", name)?;
        let failed = |reason: &str| {
            invalid!("CONFIG SET failed (possibly related to argument '{}') - {reason}", excerpt(name))
        };
        if names.contains(&setting.name) {
            return Err(failed("duplicate parameter"));
        }
        names.push(setting.name);
        let new = str::from_utf8(new).map_err(|_| failed("the value must be valid UTF-8"))?;
        match setting.effect {
            // A tool that restores what it has read would make this well-known text the password.
            Effect::Password if new == HIDDEN_PASSWORD => {
                return Err(failed("that is the placeholder of CONFIG GET; pass the password itself"));
            }
            Effect::Password => {
                env.services.auth.check_requirepass(new).map_err(failed)?;
                password = Some(new);
            }
            // Some tools set a read-only setting to its current value.
            Effect::Startup if new.eq_ignore_ascii_case(&value(env, setting)) => {}
            _ => changes
                .extend(setting.check(new).map_err(|reason| failed(&reason))?.map(|new| (setting, new))),
        }
    }
    if !changes.is_empty() {
        env.services.config.set(&changes).await?;
    }
    let Some(password) = password else { return Ok(()) };
    let rule = if password.is_empty() { "nopass".to_owned() } else { format!(">{password}") };
    env.services.auth.set_user(DEFAULT_USER, &["resetpass".to_owned(), rule]).await.map_err(|error| {
        if changes.is_empty() {
            return error;
        }
        RequestError::Unknown("the other settings were changed, but requirepass may not have been; retry")
    })
}

async fn reset(env: Env<'_>, names: Args<'_>) -> HandlerResult {
    let settings = names.from(0).map(|name| find("RESET", name)).collect::<Result<Vec<_>, _>>()?;
    if settings.iter().any(|setting| matches!(setting.effect, Effect::Password)) {
        return Err(invalid!(
            "requirepass cannot be reset; change it with CONFIG SET, or in --password-file if the nodes have that"
        ));
    }
    env.services.config.reset(&settings).await
}

const TLS_ADVICE: &str = "; TLS is set by the flags of 'serve'. To renew a certificate, replace the files in --tls-cert and \
    --tls-key, which the node rereads within 10 s";

fn find(subcommand: &str, name: &[u8]) -> Result<&'static Setting, RequestError> {
    Setting::find(name).ok_or_else(|| {
        let is_tls = name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"tls-"));
        let advice = if is_tls { TLS_ADVICE } else { "" };
        invalid!(
            "Unknown option or number of arguments for CONFIG {subcommand} - '{}'{advice}",
            excerpt(name)
        )
    })
}
