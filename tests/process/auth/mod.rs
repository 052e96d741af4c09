//! Users, roles and tokens. Quorate's responses are compared with those of etcd 3.5.1, field by field.

mod calls;
mod deviations;
mod expiry;
mod gateway;
mod leases;
mod other;
mod pair;
mod recipes;
mod users;

mod nightly {
    mod script;
}

mod slow {
    mod common_name;
    mod streams;
}
