//! Who a connection is, and what it may do.

use std::sync::{Arc, OnceLock};

use super::rules::User;

/// The name of whoever does not say who he is.
pub(in crate::server) const DEFAULT: &str = "default";

/// Who a connection is, as far as that was found out.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct Access {
    /// `None`: nobody yet.
    pub(super) user: Option<(String, Arc<User>)>,
    pub(super) may_do_all: bool,
    /// Whether it may use all channels, too.
    pub(super) may_say_all: bool,
    /// Of the users that this was found out with.
    pub(super) version: u64,
    /// Worked out for the first script or transaction.
    grant: OnceLock<String>,
}

impl Access {
    /// The user's name; that of the default one while nobody has said anything.
    pub(in crate::server) fn name(&self) -> &str {
        self.user.as_ref().map_or(DEFAULT, |(name, _)| name)
    }

    pub(super) fn of(user: Option<(String, Arc<User>)>, version: u64) -> Self {
        let may = |what: fn(&User) -> bool| user.as_ref().is_some_and(|(_, user)| what(user));
        Self {
            may_do_all: may(User::may_do_all),
            may_say_all: may(User::may_say_all),
            user,
            version,
            grant: OnceLock::new(),
        }
    }

    /// What the user may do in scripts, in the words of [`Grant`](crate::machine::operations::RUN_AS); `None`: everything.
    pub(in crate::server) fn grant(&self) -> Option<String> {
        let may_do_all = self.may_do_all && self.may_say_all;
        let user = self.user.as_ref();
        let grant = || user.map_or_else(|| "-".into(), |(_, user)| user.grant());
        (!may_do_all).then(|| self.grant.get_or_init(grant).clone())
    }
}
