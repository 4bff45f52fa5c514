//! The program's first help page, and the examples of `serve`.
//!
//! clap has headings for flags, but only one for all subcommands.

use clap::Command;

/// The standard subcommands under each heading. The program's own are under [`OWN`].
const GROUPS: [(&str, &[&str]); 5] = [
    ("Start a cluster", &["serve", "demo", "bootstrap", "config", "certs"]),
    (OWN, &[]),
    ("Operate a cluster", &["status", "member", "leader", "placement", "snapshot"]),
    ("Back up and recover", &["backup", "archive", "skip"]),
    ("About this program", &["completions", "man", "version"]),
];
const OWN: &str = "Work with the data";

/// Sets the page's layout and examples, which a program may replace.
pub(super) fn lay_out(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let style = *command.get_styles().get_header();
    let start = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}";
    command.help_template(format!("{start}{style}Options:{style:#}\n{{options}}{{after-help}}")).after_help(
        format!(
            "{style}Examples:{style:#}
  {name} demo                  # start three nodes on this machine
  {name} status                # in another terminal: show their health
  {name} help serve            # list the flags of a command"
        ),
    )
}

/// The examples of a service's `serve`. The lines are short, because clap would wrap them without a backslash.
pub(super) fn serve_examples(program: &Command) -> String {
    let name = program.get_name();
    let style = *program.get_styles().get_header();
    format!(
        r"{style}Examples:{style:#}
  # A single node
  {name} serve --id 1 --cluster 1=127.0.0.1:7101

  # One of three on this machine. Give the other two their own
  # --id, --data-dir, --listen and --http.
  {name} serve --id 1 --data-dir {name}-data/1 \
    --listen 127.0.0.1:7001 --http 127.0.0.1:7201 \
    --cluster 1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103"
    )
}

/// Fills the layout's `{before-help}` with the visible subcommands.
pub(super) fn list_subcommands(command: Command) -> Command {
    let groups = GROUPS.iter().filter_map(|(heading, _)| render(&command, heading));
    let parts: Vec<_> =
        command.get_before_help().map(ToString::to_string).into_iter().chain(groups).collect();
    command.before_help(parts.join("\n\n"))
}

/// `None` if no subcommand is under `heading`.
fn render(command: &Command, heading: &'static str) -> Option<String> {
    let listed = command.get_subcommands().filter(|it| !it.is_hide_set() && heading_of(it) == heading);
    let mut group = Command::new("")
        .subcommands(listed.cloned())
        .subcommand_help_heading(heading)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .help_template("{all-args}");
    group.has_subcommands().then(|| group.render_help().ansi().to_string().trim_end().to_owned())
}

fn heading_of(subcommand: &Command) -> &'static str {
    GROUPS
        .iter()
        .find(|(_, names)| names.contains(&subcommand.get_name()))
        .map_or(OWN, |(heading, _)| heading)
}
