//! Former names of public items, which released versions still have.

use crate::{AuthState, Caller, Rejection, SystemChange};

impl AuthState {
    #[doc(hidden)]
    #[deprecated = "renamed to `authenticated_caller`"]
    pub fn proven(&self, name: &str) -> Caller {
        self.authenticated_caller(name)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `apply_change`"]
    pub fn follow(&mut self, change: &SystemChange) {
        self.apply_change(change);
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `check_user_get`"]
    pub fn check_see_user(&self, caller: &Caller, user: &str) -> Result<(), Rejection> {
        self.check_user_get(caller, user)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `check_role_get`"]
    pub fn check_see_role(&self, caller: &Caller, role: &str) -> Result<(), Rejection> {
        self.check_role_get(caller, role)
    }
}
