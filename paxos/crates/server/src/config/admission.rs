//! Decides whom each of a node's ports admits, and refuses a node that would be open to other machines by accident.

use paxos::plugins::TransportPlugin;

use crate::{
    failure::{Failure, Result},
    net::is_loopback,
    program::Program,
};

/// What a port demands of its callers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Guards {
    pub(super) password: bool,
    /// Only if it is required: a caller that may choose plaintext needs none.
    pub(super) certificate: bool,
    /// Other machines are rejected while there is no password.
    pub(super) protected_mode: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admits {
    /// Callers that pass all of the port's guards.
    Authenticated,
    ThisMachine,
    Anyone,
    /// The node does not start.
    Nobody,
}

/// The opt-out removes no guard. A name is never resolved, because its address may change after the start.
fn admits(address: &str, guards: Guards, is_opted_out: bool) -> Admits {
    if guards.password || guards.certificate {
        Admits::Authenticated
    } else if guards.protected_mode || is_loopback(address) {
        Admits::ThisMachine
    } else if is_opted_out {
        Admits::Anyone
    } else {
        Admits::Nobody
    }
}

/// A port that the node guards itself, unlike a service's own.
#[derive(Debug)]
pub(super) struct Port<'a> {
    pub(super) name: &'a str,
    pub(super) address: &'a str,
    pub(super) guards: Guards,
    /// The flags other than the password that would guard it.
    pub(super) alternatives: Vec<&'static str>,
}

/// Fails unless all `ports` may open. The error names each one that may not, so that one correction suffices.
pub(super) fn check(program: Program, ports: &[Port<'_>], is_opted_out: bool) -> Result<()> {
    let refused =
        ports.iter().filter(|port| admits(port.address, port.guards, is_opted_out) == Admits::Nobody);
    let describe = |Port { name, address, alternatives, .. }: &Port<'_>| match &alternatives[..] {
        [] => format!("{name} {address}"),
        flags => format!("{name} {address} (unless {})", flags.join(" or ")),
    };
    let refused: Vec<_> = refused.map(describe).collect();
    if refused.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "other machines could connect without authentication to {}; set --password-file FILE or {}, the same on all \
         nodes, or listen on 127.0.0.1, or accept that with --allow-unauthenticated-access",
        refused.join(", "),
        program.variable("password")
    )))
}

/// For a peer port that a plug-in opens, which knows nothing of the node's guards.
pub(super) fn check_transport(plugin: &TransportPlugin, address: &str, is_opted_out: bool) -> Result<()> {
    if !plugin.has_own_security && admits(address, Guards::default(), is_opted_out) == Admits::Nobody {
        return Err(Failure::usage(format!(
            "other machines could connect without authentication to the peer port {address}, because the transport \
             {} checks no password; listen on 127.0.0.1, or accept that with --allow-unauthenticated-access. A \
             transport that authenticates its peers declares that with TransportPlugin::with_own_security",
            plugin.name
        )));
    }
    Ok(())
}

/// For the node's routes in a program's own server, which may listen anywhere.
pub(crate) fn check_mounted_routes(password: bool, is_opted_out: bool) -> Result<()> {
    if admits("0.0.0.0:0", Guards { password, ..Guards::default() }, is_opted_out) == Admits::Nobody {
        return Err(Failure::usage(
            "the node's routes would let anybody administer the cluster; set --password-file FILE, or accept that with \
             --allow-unauthenticated-access",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Admits::*, *};

    const LOOPBACK: [&str; 5] =
        ["127.0.0.1:1", "127.9.9.9:0", "[::1]:1", "[::ffff:127.0.0.1]:1", "localhost:1"];
    const OTHERS: [&str; 7] =
        ["0.0.0.0:1", "[::]:1", "0:1", "10.0.0.1:1", "[fd00::1]:1", "db1:1", "localhost.example:1"];

    #[test]
    fn a_plug_in_listens_to_other_machines_only_with_its_own_security_or_the_opt_out() {
        let plain = TransportPlugin::new("wire", |_, _| unreachable!(), |_, _| unreachable!());
        for (plugin, address, is_opted_out, starts) in [
            (plain, "10.0.0.1:1", false, false),
            (plain, "10.0.0.1:1", true, true),
            (plain, "127.0.0.1:1", false, true),
            (plain.with_own_security(), "10.0.0.1:1", false, true),
        ] {
            assert_eq!(
                check_transport(&plugin, address, is_opted_out).is_ok(),
                starts,
                "{plugin:?} {address}"
            );
        }
    }

    #[test]
    fn a_port_admits_other_machines_without_authentication_only_after_the_opt_out() {
        // Password, certificate, protected mode and opt-out; then the outcome on loopback and elsewhere.
        for (given, local, remote) in [
            ([0, 0, 0, 0], ThisMachine, Nobody),
            ([0, 0, 0, 1], ThisMachine, Anyone),
            ([0, 0, 1, 0], ThisMachine, ThisMachine),
            ([0, 0, 1, 1], ThisMachine, ThisMachine),
            ([0, 1, 0, 0], Authenticated, Authenticated),
            ([0, 1, 0, 1], Authenticated, Authenticated),
            ([0, 1, 1, 0], Authenticated, Authenticated),
            ([0, 1, 1, 1], Authenticated, Authenticated),
            ([1, 0, 0, 0], Authenticated, Authenticated),
            ([1, 0, 0, 1], Authenticated, Authenticated),
            ([1, 0, 1, 0], Authenticated, Authenticated),
            ([1, 0, 1, 1], Authenticated, Authenticated),
            ([1, 1, 0, 0], Authenticated, Authenticated),
            ([1, 1, 0, 1], Authenticated, Authenticated),
            ([1, 1, 1, 0], Authenticated, Authenticated),
            ([1, 1, 1, 1], Authenticated, Authenticated),
        ] {
            let [password, certificate, protected_mode, is_opted_out] = given.map(|it| it == 1);
            let guards = Guards { password, certificate, protected_mode };
            for (addresses, expected) in [(&LOOPBACK[..], local), (&OTHERS[..], remote)] {
                for address in addresses {
                    assert_eq!(admits(address, guards, is_opted_out), expected, "{address} {given:?}");
                }
            }
        }
    }
}
