//! Gives the default user the password that a node was started with, once per change of that password.
//!
//! Nothing else about the user changes. A new disk or an upgrade is no change, so neither brings back a password that
//! `CONFIG SET` has removed in an earlier release.

use std::time::Duration;

use paxos_server::internal::PasswordChange;
use tokio::time::sleep;

use super::replication::Auth;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Stores a new password, and removes those that it replaces once all members have it.
pub(crate) async fn follow_password(auth: &Auth) {
    let Some(last_start) = auth.last_start.get() else { return };
    let Some((change, password)) = last_start.change().zip(auth.users.password()) else { return };
    while auth.add_given_password(password).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
    if change == PasswordChange::Replaced {
        while !last_start.is_settled() || auth.remove_other_passwords(password).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }
    last_start.end_change();
}
